package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	neturl "net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/permitd/permitd/engine/testenv"
)

// lookEvery slows down the waits whose looks cost much CPU.
const lookEvery = 200 * time.Millisecond

// TestTheClusterOfComposeYAML runs all that compose.yaml describes, but Grafana.
func TestTheClusterOfComposeYAML(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "redis-server", "prometheus")
	c, err := newCluster(t.Context(), t.TempDir(), []string{"observe"}, t.Output())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.stop)
	for name := range c.project.Services {
		if err := c.start(name); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"permitd1", "permitd2"} {
		await(t, "http://"+c.addresses[name]+":7707/readyz")
	}
	t.Run("zones", c.testZones)
	t.Run("proxies", c.testProxies)
	t.Run("metrics", c.testMetrics)
	t.Run("failures", c.testFailures)
}

// await waits until a URL answers 200, and returns the answer.
func await(t *testing.T, url string) string {
	t.Helper()
	return testenv.Await(t, url+" answers 200", func() (string, bool) {
		text, err := get(url)
		if err != nil {
			return err.Error(), false
		}
		return text, true
	})
}

// get fails unless the status is 200.
func get(url string) (string, error) {
	answer, err := testenv.HTTP.Get(url)
	if err != nil {
		return "", err
	}
	defer func() { _ = answer.Body.Close() }()
	text, err := io.ReadAll(answer.Body)
	if answer.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", answer.Status, text)
	}
	return string(text), err
}

// The image has no C library. Compiling without cgo takes minutes, so this only checks that no package needs it.
// CI compiles everything without cgo.
func TestTheProgramNeedsNoCgo(t *testing.T) {
	t.Parallel()
	run(t, "env", "CGO_ENABLED=0", "go", "list", "-C", "../../..", "-deps", ".")
}

// permitd runs a command of the command line on a server.
func (c *cluster) permitd(t *testing.T, url string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(c.dir, "permitd"), args...)
	cmd.Env = append(os.Environ(), "PERMITD_URL="+url)
	cmd.Stderr = t.Output()
	said, err := cmd.Output()
	if err != nil {
		t.Fatalf("permitd %s: %v", strings.Join(args, " "), err)
	}
	return strings.TrimSpace(string(said))
}

// testZones checks that the image has this machine's time zone rules, at the path where Go looks before it takes its
// own, older rules. Canada/Pacific is an old name of America/Vancouver, for which Debian 13 installs no file.
func (c *cluster) testZones(t *testing.T) {
	const path = "/usr/share/zoneinfo"
	dir, ok := c.image.files[path]
	if !ok {
		t.Fatalf("the image has the files %v, want %s too", c.image.files, path)
	}
	load := func(dir, name string) *time.Location {
		data, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		zone, err := time.LoadLocationFromTZData(name, data)
		if err != nil {
			t.Fatal(err)
		}
		return zone
	}
	for name, sameAs := range map[string]string{
		"America/Vancouver": "America/Vancouver",
		"Canada/Pacific":    "America/Vancouver",
		"Africa/Casablanca": "Africa/Casablanca",
	} {
		inImage, onMachine := load(dir, name), load(path, sameAs)
		for day := range 2 * 365 {
			at := time.Now().AddDate(0, 0, day)
			if got, want := at.In(inImage).Format(time.RFC3339), at.In(onMachine).Format(time.RFC3339); got != want {
				t.Fatalf("%s: the image has %s, want %s", name, got, want)
			}
		}
	}
}

// testProxies asks through nginx and HAProxy, configured as their files say, but for the addresses.
func (c *cluster) testProxies(t *testing.T) {
	proxy := strings.TrimSuffix(c.addresses["permitd1"], "1") + "0"
	addresses := strings.NewReplacer("10.0.0.1", c.addresses["permitd1"], "10.0.0.2", c.addresses["permitd2"],
		"listen 80", "listen "+proxy+":8001", "bind :80", "bind "+proxy+":8002")
	const tempPaths = "client_body_temp_path b; proxy_temp_path p; fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;" // the defaults need root
	for _, test := range []struct{ file, port, around, command string }{
		{"../../nginx.conf", "8001", "pid nginx.pid; daemon off; events {} http { access_log off;" + tempPaths + "\n%s}", "nginx -e stderr -p . -c"},
		{"../../haproxy.cfg", "8002", "%s", "haproxy -f"},
	} {
		t.Run(filepath.Base(test.file), func(t *testing.T) {
			t.Parallel()
			testenv.Need(t, strings.Fields(test.command)[0])
			text, err := os.ReadFile(test.file)
			if err != nil {
				t.Fatal(err)
			}
			dir := t.TempDir()
			file := filepath.Join(dir, "config")
			if err := os.WriteFile(file, fmt.Appendf(nil, test.around, addresses.Replace(string(text))), 0o600); err != nil {
				t.Fatal(err)
			}
			cmd := exec.Command("sh", "-c", "PATH=$PATH:/usr/sbin; exec "+test.command+" "+file)
			cmd.Dir, cmd.Stdout, cmd.Stderr = dir, t.Output(), t.Output()
			cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			defer func() {
				defer time.AfterFunc(testenv.Patience, func() {
					t.Error("the proxy goes on after SIGTERM")
					_ = cmd.Process.Kill()
				}).Stop()
				_, _ = cmd.Process.Signal(syscall.SIGTERM), cmd.Wait()
			}()
			url := "http://" + proxy + ":" + test.port
			await(t, url+"/readyz")
			if said := c.permitd(t, url, "run", "proxied", "--limit", "2", "--", "echo", "done"); said != "done" { // over a WebSocket
				t.Errorf("the job printed %q, want done", said)
			}
		})
	}
}

// testMetrics asks Prometheus for all that the rules and the dashboard ask for.
func (c *cluster) testMetrics(t *testing.T) {
	url := "http://" + c.addresses["permitd1"] + ":7707"
	c.permitd(t, url, "policy", "put", "gold", "../../../policies/guests/c/gold.wasm")
	c.permitd(t, url, "create", "weighed", "10", "--budget", "tokens=1000/1h")
	c.permitd(t, url, "template", "put", "named/*", "1")
	c.permitd(t, url, "policy", "bind", "weighed", "gold", "--timeout", "500ms")
	c.permitd(t, url, "run", "weighed", "--", "true")

	prometheus := "http://" + c.addresses["prometheus"] + ":9090/api/v1/"
	testenv.Await(t, "Prometheus has scraped both servers", func() (string, bool) {
		up := await(t, prometheus+"query?query=count(up==1)")
		time.Sleep(lookEvery)
		return up, strings.Contains(up, `"2"`)
	})
	asked := slices.Concat(expressionsOf(t, rulesFile), expressionsOf(t, dashboardFile))
	var known struct{ Data []string }
	names := regexp.MustCompile(`permitd_\w+`)
	// The last scrape may have been before what happened above.
	testenv.Await(t, "no metric is missing", func() (missing []string, _ bool) {
		time.Sleep(lookEvery)
		if err := json.Unmarshal([]byte(await(t, prometheus+"label/__name__/values")), &known); err != nil {
			t.Fatal(err)
		}
		for _, name := range names.FindAllString(strings.Join(asked, " "), -1) {
			// This cluster has no proxy, certificate or watched file, and no user with 50,000 names. Their own tests
			// check those metrics.
			elsewhere := strings.HasPrefix(name, "permitd_proxy_") || strings.HasPrefix(name, "permitd_certificate_") ||
				name == "permitd_file_unusable" || name == "permitd_quota_rate_room_used_ratio"
			if !slices.Contains(known.Data, name) && !elsewhere {
				missing = append(missing, name)
			}
		}
		return missing, missing == nil
	})
	variables := strings.NewReplacer(
		"$job", "permitd", "$cluster", ".*", "$namespace", ".*", "$semaphore", ".*", "$__rate_interval", "1m")
	for _, expression := range asked {
		await(t, prometheus+"query?query="+neturl.QueryEscape(variables.Replace(expression)))
	}
}

const (
	rulesFile     = "../../prometheus/permitd.rules.yml"
	dashboardFile = "../../grafana/permitd.json"
)

func TestNoRuleOrPanelMixesClusters(t *testing.T) {
	aggregation := regexp.MustCompile(`\b(sum|max|min|avg|count)\b[^)]*`)
	for _, expression := range expressionsOf(t, rulesFile) {
		for _, got := range aggregation.FindAllString(expression, -1) {
			if want := " by (job, cluster, namespace"; !strings.Contains(got, want) {
				t.Errorf("a rule has %q, want %q in it", got, want)
			}
		}
	}
	selector := regexp.MustCompile(`permitd_\w+(\{[^}]*)?`)
	for _, expression := range expressionsOf(t, dashboardFile) {
		for _, got := range selector.FindAllString(expression, -1) {
			if want := `job=~"$job",cluster=~"$cluster",namespace=~"$namespace"`; !strings.Contains(got, want) {
				t.Errorf("a panel has %s, want %s in it", got, want)
			}
		}
	}
}

// expressionsOf returns the queries of a file in YAML or JSON.
func expressionsOf(t *testing.T, file string) []string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var content any
	if err := yaml.Unmarshal(text, &content); err != nil {
		t.Fatal(err)
	}
	return expressions(content)
}

// expressions returns all values of "expr".
func expressions(in any) (found []string) {
	switch in := in.(type) {
	case []any:
		for _, v := range in {
			found = append(found, expressions(v)...)
		}
	case map[string]any:
		for key, v := range in {
			if text, ok := v.(string); ok && key == "expr" {
				found = append(found, text)
			}
			found = append(found, expressions(v)...)
		}
	}
	return found
}

// testFailures ends a Redis server and the leading permitd. What is held stays held, and others get permits.
func (c *cluster) testFailures(t *testing.T) {
	first, second := "permitd1", "permitd2"
	urlOf := func(name string) string { return "http://" + c.addresses[name] + ":7707" }
	if _, err := get(urlOf(first) + "/leader"); err != nil {
		first, second = second, first
	}
	c.permitd(t, urlOf(first), "acquire", "kept", "--limit", "2", "--ttl", "1h")
	c.end("redis1", syscall.SIGKILL)
	c.end(first, syscall.SIGKILL)
	await(t, urlOf(second)+"/leader")
	if said := c.permitd(t, urlOf(second), "run", "kept", "--", "sh", "-c", "echo $PERMITD_SLOT"); said != "1" {
		t.Errorf("slot %s, while another holds slot 0", said)
	}
	if err := c.start("redis1"); err != nil {
		t.Fatal(err)
	}
	if err := c.start(first); err != nil {
		t.Fatal(err)
	}
	await(t, urlOf(first)+"/readyz")
	testenv.Await(t, "all three nodes are up", func() (string, bool) {
		time.Sleep(lookEvery)
		nodes := c.permitd(t, urlOf(first), "nodes")
		return nodes, strings.Count(nodes, "\tup\t") == 3
	})
}
