//go:build unix

package clitests

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// Two servers go through what happens in months of operation: a stalled log, a new CA, a new token, restarts and
// thousands of new names. Throughout, two holders keep their leases, and six callers get permits within the limit.
func TestAClusterServesOnWhileItsSurroundingsChange(t *testing.T) {
	testenv.Extended(t)
	t.Parallel()
	c := newInstallation(t)
	oldCA, newCA := newAuthority(), newAuthority()
	oldCA.issue(t, c.dir, time.Now().Add(24*time.Hour))
	c.replace("ca", oldCA.pem)
	c.admit("old-token")
	c.replace("token", "old-token")
	c.start(0)
	c.start(1)
	c.mustRun("create", "held", "2")
	c.mustRun("create", "uploads", fmt.Sprint(uploadsLimit))
	// On a busy machine the policy may time out, and then the callers must try again.
	c.mustRun("policy", "bind", "uploads", "builtin:size", "--config", "bytes 100",
		"--timeout", "500ms", "--on-fault", "unavailable")
	c.mustRun("template", "put", "order/*", "1")

	// A job and a Go client hold their leases until the end. The callers upload with the weights 1 to 3.
	const ttl = 20 * time.Second
	job := newProcess(t, c.withServer("run", "held", "--ttl", ttl.String(), "-c", "echo started; cat")...)
	job.Stderr = c.log
	input, _ := job.StdinPipe()
	startAndReadLine(t, job)
	held, err := c.client().Acquire(t.Context(), "held", client.Request{TTL: ttl})
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	var uploading sync.WaitGroup
	defer uploading.Wait()
	defer stop()
	for weight := range int64(3) {
		caller := c.client()
		uploading.Go(func() { c.uploadOverWebSocket(ctx, caller, weight+1) })
		uploading.Go(func() { c.uploadOverREST(ctx, weight+1) })
	}
	c.awaitGrants("the start")

	go func() { _, _ = c.log.Write(make([]byte, 4<<20)) }() // This fills the pipe, which nobody reads.
	c.awaitGrants("the log has stalled")

	// Callers trust both CAs while the servers change their certificate.
	c.replace("ca", oldCA.pem+newCA.pem)
	newCA.issue(t, c.dir, time.Now().Add(24*time.Hour))
	c.awaitServers(0, "--ca", testenv.WriteFile(t, c.dir+"/new-ca", newCA.pem))
	refused := permitd(t, "", append(c.withServer("ls"), "--ca", testenv.WriteFile(t, c.dir+"/old-ca", oldCA.pem))...)
	if want := "check the server's certificate"; !strings.Contains(refused.stderr, want) {
		t.Errorf("with only the old CA, ls said %q, want %q in it", refused.stderr, want)
	}
	c.replace("ca", newCA.pem)
	c.awaitGrants("a new CA and certificate")

	// The servers admit both tokens while the callers change theirs.
	c.admit("old-token", "new-token")
	c.awaitServers(0, "--token-file", testenv.WriteFile(t, c.dir+"/new-token", "new-token"))
	c.replace("token", "new-token")
	c.awaitGrants("a new token")
	c.admit("new-token")
	c.awaitServers(cli.ExitForbidden, "--token-file", testenv.WriteFile(t, c.dir+"/old-token", "old-token"))
	c.awaitGrants("the old token was removed")

	for i, server := range c.servers {
		terminate(t, server)
		c.start(i)
		c.awaitGrants("a restart")
	}

	// The servers keep only about 10,000 idle names.
	renewedSince := time.After(ttl)
	c.useNames(12_000)
	if got := strings.Count(c.mustRun("ls", "order/"), "\n"); got < 10_000 || got > 10_000+orderCallers {
		t.Errorf("%d names are listed, want about 10,000", got)
	}
	<-renewedSince // Time itself is tested: a lease that was not renewed has expired by now.
	c.awaitGrants("a stream of new names")

	// Both holders still have their leases.
	if err := errors.Join(context.Cause(held.Context()), held.Release()); err != nil {
		t.Errorf("the library lost its lease: %v", err)
	}
	go func() { _, _ = io.Copy(io.Discard, c.logReader) }()
	_ = input.Close()
	if awaitEnd(t, job) != 0 {
		t.Errorf("run ended with %v, want 0", job.ProcessState)
	}
	if !c.reachedLimit.Load() {
		t.Error("the uploads never reached their limit, so the count proves nothing")
	}
}

const (
	uploadsLimit = 5
	orderCallers = 50
)

// installation is two servers with TLS and tokens on three Redis nodes, and what their callers have counted.
type installation struct {
	t              *testing.T
	dir            string
	nodes          []string
	addresses      []string
	servers        [2]*exec.Cmd
	logReader, log *os.File

	// inUse is the weight that the callers hold, by their own count.
	inUse        atomic.Int64
	reachedLimit atomic.Bool
	// grants counts for each caller: three over WebSocket, and then three over REST.
	grants [6]atomic.Int64
}

func newInstallation(t *testing.T) *installation {
	c := &installation{t: t, dir: t.TempDir(), addresses: []string{testenv.Address(t), testenv.Address(t)}}
	for range 3 {
		c.nodes = append(c.nodes, redistest.Start(t).Addr)
	}
	c.logReader, c.log = newPipe(t)
	return c
}

func (c *installation) start(i int) {
	c.servers[i] = startWithOutput(c.t, c.log, "serve", "--listen", c.addresses[i],
		"--redis", strings.Join(c.nodes, ","), "--tokens", c.dir+"/tokens",
		"--tls-cert", c.dir+"/cert", "--tls-key", c.dir+"/key")
	awaitExit(c.t, 0, "health", "--url", "https://"+c.addresses[i], "--ca", c.dir+"/ca")
}

// replace changes a file in one step.
func (c *installation) replace(name, text string) {
	if err := os.Rename(testenv.WriteFile(c.t, c.dir+"/next", text), c.dir+"/"+name); err != nil {
		c.t.Fatal(err)
	}
}

// admit writes the tokens file.
func (c *installation) admit(tokens ...string) {
	var file strings.Builder
	for _, token := range tokens {
		fmt.Fprintf(&file, "- {name: workers, sha256: %s, scopes: [lease, read, operate]}\n", sha256Hex(token))
	}
	c.replace("tokens", file.String())
}

func (c *installation) url() string { return "https://" + strings.Join(c.addresses, ",https://") }

// withServer appends the flags with which a command reaches the installation.
func (c *installation) withServer(args ...string) []string {
	return append(args, "--url", c.url(), "--ca", c.dir+"/ca", "--token-file", c.dir+"/token")
}

// mustRun runs a command against the installation. It must succeed.
func (c *installation) mustRun(args ...string) string { return mustRun(c.t, c.withServer(args...)...) }

// awaitServers waits until ls, with another value for a flag, exits with the code at each server.
func (c *installation) awaitServers(code int, flag, value string) {
	c.t.Helper()
	for _, address := range c.addresses {
		awaitExit(c.t, code, append(c.withServer("ls"), "--url", "https://"+address, flag, value)...)
	}
}

func (c *installation) client() *client.Client {
	caller, err := client.New(client.Config{
		URL: c.url(), CAFile: c.dir + "/ca", TokenFile: c.dir + "/token", Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(caller.Close)
	return caller
}

// upload does the work of a holder. Callers ask for one permit, so only the policy keeps this count within the limit.
func (c *installation) upload(weight int64) {
	switch inUse := c.inUse.Add(weight); {
	case inUse > uploadsLimit:
		c.t.Errorf("callers hold the weight %d, want at most %d", inUse, uploadsLimit)
	case inUse == uploadsLimit:
		c.reachedLimit.Store(true)
	}
	time.Sleep(50 * time.Millisecond)
	c.inUse.Add(-weight)
}

func (c *installation) uploadOverWebSocket(ctx context.Context, caller *client.Client, weight int64) {
	request := client.Request{Attributes: map[string]string{"bytes": fmt.Sprint(100 * weight)}, Wait: testenv.Patience}
	for ctx.Err() == nil {
		lease, err := caller.Acquire(c.t.Context(), "uploads", request)
		if err != nil {
			c.t.Errorf("acquire over WebSocket: %v", err)
			return
		}
		c.upload(weight)
		if lost, ok := errors.AsType[*client.LostError](lease.Release()); ok {
			c.t.Errorf("release over WebSocket: %v", lost)
		}
		c.grants[weight-1].Add(1)
	}
}

func (c *installation) uploadOverREST(ctx context.Context, weight int64) {
	attribute := fmt.Sprint("bytes=", 100*weight)
	for ctx.Err() == nil {
		r := permitd(c.t, "", c.withServer("acquire", "uploads", "--attr", attribute, "--wait", "1m")...)
		if r.code == 0 {
			c.upload(weight)
			r = permitd(c.t, "", c.withServer("release", strings.TrimSpace(r.out))...)
		}
		if r.code != 0 {
			c.t.Errorf("over REST: got %+v, want exit code 0", r)
			return
		}
		c.grants[weight+2].Add(1)
	}
}

// awaitGrants waits until each caller has begun and finished another upload.
func (c *installation) awaitGrants(event string) {
	c.t.Helper()
	var before [len(c.grants)]int64
	for i := range c.grants {
		before[i] = c.grants[i].Load()
	}
	for i := range c.grants {
		testenv.Await(c.t, fmt.Sprintf("caller %d gets permits after %s", i, event), func() (int64, bool) {
			more := c.grants[i].Load() - before[i]
			return more, more >= 2
		})
	}
}

// useNames acquires and releases each of so many new names once.
func (c *installation) useNames(count int) {
	caller := c.client()
	var work sync.WaitGroup
	for first := range orderCallers {
		work.Go(func() {
			for i := first; i < count; i += orderCallers {
				lease, err := caller.Acquire(c.t.Context(), fmt.Sprint("order/", i), client.Request{})
				if err == nil {
					err = lease.Release()
				}
				if err != nil {
					c.t.Errorf("acquire and release of order/%d: got %v, want no error", i, err)
					return
				}
			}
		})
	}
	work.Wait()
}
