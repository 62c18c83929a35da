//go:build unix

package clitests

// This file has the proxies through which the scenario of behind_scenario_test.go runs.

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	neturl "net/url"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine/testenv"
)

const signInHeader = "X-Sign-In: secret"

// frontProxy is a proxy between callers and a server.
type frontProxy struct {
	// start takes the address of the server, and returns the URL for callers.
	start func(t *testing.T, server string) (url string)
	// hidesHangUps says that the server does not learn of a caller that leaves before its answer has begun.
	hidesHangUps bool
	// checksHealth says that the proxy uses a restarted server only after its next health check, and not at once.
	checksHealth bool
}

// The scenario runs once without a proxy, and must then record the same results behind each proxy.
func TestPermitdBehavesTheSameBehindEachProxy(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "nginx", "haproxy", "curl")
	direct := runScenarioBehind(t, frontProxy{
		start: func(_ *testing.T, server string) string { return "http://" + server },
	})
	for _, command := range commandsThatCallAServer(newRoot()) {
		if !direct.commands[command] {
			t.Errorf("%s calls a server, so add it to the scenario in behind_scenario_test.go", command)
		}
	}
	for name, proxy := range map[string]frontProxy{
		"nginx.conf":    {start: startShippedNginx},
		"haproxy.cfg":   {start: startShippedHAProxy, checksHealth: true},
		"consume slots": {start: startHAProxyWithConsumeSlots, checksHealth: true},
		"operating.md":  {start: startNginxOfTheManual},
		"sign-in":       {start: startSignInMock},
		"Apache":        {start: startApacheMock, hidesHangUps: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if diff := cmp.Diff(direct.results, runScenarioBehind(t, proxy).results); diff != "" {
				t.Errorf("results (-direct +proxied):\n%s", diff)
			}
		})
	}
}

func commandsThatCallAServer(parent *cobra.Command) (paths []string) {
	for _, cmd := range parent.Commands() {
		if cmd.Flag("url") != nil {
			paths = append(paths, cmd.CommandPath())
		}
		paths = append(paths, commandsThatCallAServer(cmd)...)
	}
	return paths
}

// onLoopback replaces the addresses in the configuration of a proxy.
func onLoopback(t *testing.T, config, listen, server string) string {
	for pattern, replacement := range map[string]string{
		`(listen |bind ):?80\b`: "${1}" + listen, `[\d.]+:7707\b`: server,
	} {
		address := regexp.MustCompile(pattern)
		if !address.MatchString(config) {
			t.Fatalf("got no address like %s in:\n%s", pattern, config)
		}
		config = address.ReplaceAllString(config, replacement)
	}
	return config
}

// startProxyProgram runs a command with the path of the configuration as its last argument, and returns the proxy's
// URL.
func startProxyProgram(t *testing.T, command, config, server string) string {
	listen := testenv.Address(t)
	dir := t.TempDir()
	file := testenv.WriteFile(t, filepath.Join(dir, "config"), onLoopback(t, config, listen, server))
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `PATH=$PATH:/usr/sbin; exec `+command+` "$0"`, file)
	cmd.Dir = dir
	cmd.Stderr = t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // It reports the kill.
	return "http://" + listen
}

func startNginx(t *testing.T, site, server string) string {
	const start = `daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
		http { access_log off; client_body_temp_path b; proxy_temp_path p;
		fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;`
	return startProxyProgram(t, "nginx -e stderr -p . -c", start+site+"}", server)
}

func startShippedNginx(t *testing.T, server string) string {
	return startNginx(t, readFile(t, "../../../deploy/nginx.conf"), server)
}

func startShippedHAProxy(t *testing.T, server string) string {
	return startHAProxy(t, readFile(t, "../../../deploy/haproxy.cfg"), server)
}

func startHAProxyWithConsumeSlots(t *testing.T, server string) string {
	return startHAProxy(t, withConsumeSlots(readFile(t, "../../../deploy/haproxy.cfg")), server)
}

// withConsumeSlots switches on the option in the text of haproxy.cfg.
func withConsumeSlots(config string) string {
	return strings.Replace(config, "# use_backend", "use_backend", 1)
}

// withDefault adds a line to the section defaults in the text of haproxy.cfg.
func withDefault(config, line string) string {
	return strings.Replace(config, "\ndefaults\n", "\ndefaults\n\t"+line+"\n", 1)
}

func startHAProxy(t *testing.T, config, server string) string {
	const patience = "timeout check 1m" // A busy machine must not fail the health check.
	return startProxyProgram(t, "haproxy -f", withDefault(config, patience), server)
}

func startNginxOfTheManual(t *testing.T, server string) string {
	return startNginx(t, nginxSiteOfTheManual(t), server) + "/permitd"
}

func nginxSiteOfTheManual(t *testing.T) string {
	_, example, _ := strings.Cut(readFile(t, manualDir+"operating.md"), "```nginx\n")
	example, _, _ = strings.Cut(example, "```")
	return "server { listen 80;\n" + example + "}"
}

// startApacheMock acts as Apache 2.4 does with the manual's settings and mod_deflate. It notices that a caller has left
// only when it writes to that caller, and it changes the ETag of what it compresses.
func startApacheMock(t *testing.T, server string) string {
	proxy := quietProxyTo(server)
	proxy.ModifyResponse = func(r *http.Response) error {
		tag, tagged := strings.CutSuffix(r.Header.Get("ETag"), `"`)
		if !tagged || r.Header.Get("Content-Encoding") != "" ||
			!strings.Contains(r.Request.Header.Get("Accept-Encoding"), "gzip") {
			return nil
		}
		var body bytes.Buffer
		compressor := gzip.NewWriter(&body)
		_, err := io.Copy(compressor, r.Body)
		err = errors.Join(err, compressor.Close(), r.Body.Close())
		r.Body = io.NopCloser(&body)
		r.Header.Del("Content-Length")
		r.Header.Set("Content-Encoding", "gzip")
		r.Header.Set("ETag", tag+`-gzip"`)
		return err
	}
	return startMockProxy(t, func(w http.ResponseWriter, r *http.Request) {
		proxy.ServeHTTP(w, r.WithContext(t.Context()))
	})
}

// startSignInMock demands the header that the scenario sends. It answers 404 while the server is down, as a proxy does
// that discovers its routes.
func startSignInMock(t *testing.T, server string) string {
	proxy := quietProxyTo(server)
	proxy.ErrorHandler = func(w http.ResponseWriter, r *http.Request, _ error) { http.NotFound(w, r) }
	return startMockProxy(t, func(w http.ResponseWriter, r *http.Request) {
		if name, value, _ := strings.Cut(signInHeader, ": "); r.Header.Get(name) != value {
			t.Errorf("%s %s: got no header %s", r.Method, r.URL.Path, signInHeader)
		}
		proxy.ServeHTTP(w, r)
	})
}

func quietProxyTo(server string) *httputil.ReverseProxy {
	proxy := httputil.NewSingleHostReverseProxy(&neturl.URL{Scheme: "http", Host: server})
	proxy.Transport = &http.Transport{DisableKeepAlives: true}
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	return proxy
}

func startMockProxy(t *testing.T, handler http.HandlerFunc) string {
	mock := httptest.NewServer(handler)
	t.Cleanup(mock.Close)
	return mock.URL
}
