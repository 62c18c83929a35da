//go:build unix

package proxy

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// These tests put the proxy between real Python programs, which are in testdata. The fixture is in proxy_test.go.

// python returns a command that ends with the test. It inherits no variables, which could give an SDK another URL or a
// real key.
func python(t *testing.T, args ...string) *exec.Cmd {
	bin := must(filepath.Abs("../../../../deploy/clients/.venv/bin"))
	testenv.Need(t, bin+"/gunicorn", bin+"/uvicorn")
	ctx, cancel := context.WithTimeout(t.Context(), 5*testenv.Patience) // the SDKs need many seconds of CPU to load
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, bin+"/python", append([]string{"-B"}, args...)...)
	cmd.Dir = "testdata"
	cmd.Env = []string{"HOME=" + t.TempDir()}
	cmd.Stderr = t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	t.Cleanup(func() { _ = cmd.Wait() })
	return cmd
}

// sdks.py starts a stand-in for the providers, prints its URL, and reads the proxy's. It then calls through the proxy
// with each SDK, and prints the model of each call, which uses 3,500 tokens. It checks by itself that the model "busy"
// is refused with a helpful error.
func TestFourSDKsPayWhatTheyUsedAndShowWhyTheyAreRefused(t *testing.T) {
	t.Parallel()
	cmd := python(t, "sdks.py")
	in := must(cmd.StdinPipe())
	lines := bufio.NewScanner(must(cmd.StdoutPipe()))
	if err := cmd.Start(); err != nil || !lines.Scan() {
		t.Fatal("the stand-in has not started: ", err)
	}
	f := start(t, lines.Text(), withModelLimits, noWait)
	must(f.client.Acquire(t.Context(), "svc/busy", client.Request{}))

	fmt.Fprintln(in, f.url)

	for lines.Scan() {
		f.expectSpent("svc/"+lines.Text(), 3500)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	f.expectSpent("svc/default", 0)
}

// service.py works on when a caller leaves. Callers give up after 100 ms and come again, so the limit of 2 holds only
// if the proxy keeps their permits. /health returns the most reports that ran at once, and how many are done.
func TestGunicornAndUvicornStayWithinTheLimitWhileCallersTimeOut(t *testing.T) {
	t.Parallel()
	for server, args := range map[string]string{
		"gunicorn": "--bind fd://3 --threads 16 service:wsgi",
		"uvicorn":  "--fd 3 --lifespan off service:asgi",
	} {
		t.Run(server, func(t *testing.T) {
			t.Parallel()
			cmd := python(t, strings.Fields("-m "+server+" --log-level error "+args)...)
			// The service inherits its listener as file descriptor 3.
			listener := must(net.Listen("tcp", "127.0.0.1:0"))
			cmd.ExtraFiles = []*os.File{must(listener.(*net.TCPListener).File())}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			_ = listener.Close()
			_ = cmd.ExtraFiles[0].Close()
			f := start(t, "http://"+listener.Addr().String(), func(c *Config) {
				c.Semaphore = "reports"
				c.Request.Limit = 2
				c.Pass = []string{"GET /health"}
			})
			f.expectStatus(200, "GET", f.url+"/health", "")
			if server == "gunicorn" { // Its app redirects to the path with a slash, which must lead to the proxy.
				if h, _ := f.expectStatus(308, "POST", f.url+"/report", ""); h.Get("Location") != f.url+"/report/" {
					t.Errorf("got the Location %q, want %q", h.Get("Location"), f.url+"/report/")
				}
			}

			var callers sync.WaitGroup
			most := 0
			testenv.Await(t, "six reports are done", func() (int, bool) {
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				defer cancel()
				for range 4 {
					callers.Go(func() { _, _ = send(ctx, "POST", f.url+"/report/", "") })
				}
				callers.Wait()
				_, counts := f.expectStatus(200, "GET", f.url+"/health", "")
				done := 0
				must(fmt.Sscan(counts, &most, &done))
				return done, done >= 6
			})
			if most > 2 {
				t.Errorf("%d requests ran at once, want at most 2", most)
			}
		})
	}
}
