package chaos

import (
	"cmp"
	"flag"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

var serverProgram = flag.String("program", "", "the absolute path of a permitd to test (default: this tree)")

// current is the test binary, which stands in for this tree's permitd.
var current string

func TestMain(m *testing.M) {
	current = launch.ActAsPermitd()
	m.Run()
}

// server is a permitd process, and those that take its place.
type server struct {
	*launch.Server
	w      *world
	name   string
	args   []string
	starts int

	// advertise is the address at which the other servers reach this one.
	advertise string
	// front is the address that leads here over the clients' faulty link.
	front string
	// client connects directly, and remote connects to front.
	client, remote *client.Client
}

// newServer makes a server whose nodes have these URLs.
func (w *world) newServer(i int, urls ...string) *server {
	r := &server{Server: launch.NewServer(w.t), w: w, name: fmt.Sprintf("server%d", i)}
	r.LogFile = filepath.Join(w.dir, r.name+".log")
	// A link accepts connections even when its server is dead. So that some are refused, the first server has none.
	r.advertise = r.Addr
	if i > 0 {
		others := w.newLink("others-"+r.name, r.Addr)
		r.advertise = w.entrance(func([]byte) *link { return others })
	}
	r.args = []string{"serve", "--redis", strings.Join(urls, ","), "--advertise", r.advertise}
	clients := w.newLink(fromClients+r.name, r.Addr)
	r.front = w.entrance(func([]byte) *link { return clients })
	r.client = w.newClient(r.Addr)
	r.remote = w.newClient(r.front)
	return r
}

// start starts the next process. With -mixed, every other process is of the last release.
func (r *server) start() {
	program := cmp.Or(*serverProgram, current)
	r.starts++
	if *mixed && r.starts%2 == 1 {
		var err error
		program, err = released.Last.Program()
		testenv.NoError(r.w.t, err)
	}
	r.Start(program, r.args...)
}

func (r *server) signal(s syscall.Signal) {
	_ = r.Signal(s) // The process may have ended.
}
