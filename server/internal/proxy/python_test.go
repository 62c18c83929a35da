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

// python returns a command that ends with the test. It inherits no variables, which could give an SDK another URL or a real key.
func python(t *testing.T, args ...string) *exec.Cmd {
	bin := must(filepath.Abs("../../../deploy/clients/.venv/bin"))
	testenv.Need(t, bin+"/gunicorn", bin+"/uvicorn")
	ctx, cancel := context.WithTimeout(t.Context(), 5*testenv.Patience) // the SDKs need many seconds of CPU to load
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, bin+"/python", append([]string{"-B"}, args...)...)
	cmd.Dir, cmd.Env, cmd.Stderr, cmd.SysProcAttr = "testdata", []string{"HOME=" + t.TempDir()}, t.Output(), &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	t.Cleanup(func() { _ = cmd.Wait() })
	return cmd
}

func TestFourSDKsPayWhatTheyUsedAndShowWhyTheyAreRefused(t *testing.T) {
	t.Parallel()
	cmd := python(t, "sdks.py")
	in, lines := must(cmd.StdinPipe()), bufio.NewScanner(must(cmd.StdoutPipe()))
	if err := cmd.Start(); err != nil || !lines.Scan() {
		t.Fatal("the stand-in has not started: ", err)
	}
	r := start(t, lines.Text(), withModelLimits, noWait)
	must(r.client.Acquire(t.Context(), "svc/busy", client.Request{}))
	for fmt.Fprintln(in, r.url); lines.Scan(); {
		r.expectSpent("svc/"+lines.Text(), 3500)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	r.expectSpent("svc/default", 0)
}

func TestGunicornAndUvicornStayWithinTheLimitWhileCallersTimeOut(t *testing.T) {
	t.Parallel()
	for server, args := range map[string]string{"gunicorn": "--bind fd://3 --threads 16 service:wsgi", "uvicorn": "--fd 3 --lifespan off service:asgi"} {
		t.Run(server, func(t *testing.T) {
			t.Parallel()
			cmd := python(t, strings.Fields("-m "+server+" --log-level error "+args)...)
			listener := must(net.Listen("tcp", "127.0.0.1:0"))
			cmd.ExtraFiles = []*os.File{must(listener.(*net.TCPListener).File())}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			_, _ = listener.Close(), cmd.ExtraFiles[0].Close()
			r := start(t, "http://"+listener.Addr().String(), func(c *Config) { c.Semaphore, c.Request.Limit, c.Pass = "reports", 2, []string{"GET /health"} })
			r.expectStatus(200, "GET", r.url+"/health", "")
			if server == "gunicorn" {
				if h, _ := r.expectStatus(308, "POST", r.url+"/report", ""); h.Get("Location") != r.url+"/report/" {
					t.Errorf("got the Location %q, want %q", h.Get("Location"), r.url+"/report/")
				}
			}
			var callers sync.WaitGroup
			most := 0
			testenv.Await(t, "six reports are done", func() (int, bool) {
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				defer cancel()
				for range 4 {
					callers.Go(func() { _, _ = send(ctx, "POST", r.url+"/report/", "") })
				}
				callers.Wait()
				_, counts := r.expectStatus(200, "GET", r.url+"/health", "")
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
