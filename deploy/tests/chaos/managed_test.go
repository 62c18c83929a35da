package chaos

import (
	"context"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// managed is Redis as a cloud offers it: a primary with default settings and a standby behind one address, without
// CONFIG, and with a password that changes. Each permitd server has its own user, login file and view of the
// address.
type managed struct {
	w                *world
	primary, standby *redistest.Server
	password         string
	links            map[route]*link

	mu      sync.Mutex                   // mu guards leadsTo.
	leadsTo map[string]*redistest.Server // leadsTo says where the address leads for each user.
}

// route is a user and the server that it connects to.
type route struct {
	user   string
	server *redistest.Server
}

// passwordPrefix begins all passwords, so that a test can look for them.
const passwordPrefix = "s3cret-"

// startOnManagedRedis starts all processes, with so many servers.
func (w *world) startOnManagedRedis(count int) *managed {
	args := []string{
		"--save", "3600 1 300 100 60 10000", // Package redistest turns this default off.
		"--rename-command", "CONFIG", "",
		"--repl-diskless-sync-delay", "0",
	}
	m := &managed{
		w:       w,
		primary: redistest.Start(w.t, args...),
		standby: redistest.Start(w.t, args...),
		links:   map[route]*link{},
		leadsTo: map[string]*redistest.Server{},
	}
	address := w.entrance(func(first []byte) *link {
		m.mu.Lock()
		defer m.mu.Unlock()
		name := string(user.Find(first))
		return m.links[route{name, m.leadsTo[name]}]
	})
	for i := range count {
		name := fmt.Sprintf("server%d", i)
		for _, s := range []*redistest.Server{m.primary, m.standby} {
			m.links[route{name, s}] = w.newLink(name+"-"+s.Addr, s.Addr)
		}
		m.lead(name, m.primary)
		w.servers = append(w.servers, w.newServer(i, "redis://"+address+"?login_file="+m.loginFile(name)))
	}
	m.changePassword()
	m.replicate()
	w.startServers()
	return m
}

func (m *managed) loginFile(name string) string { return filepath.Join(m.w.dir, name+".login") }

// lead makes the address lead to a server for one user.
func (m *managed) lead(name string, to *redistest.Server) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.leadsTo[name] = to
}

// changePassword does what a sidecar does. It rewrites the files in place, and then the old password ends.
func (m *managed) changePassword() {
	m.password = passwordPrefix + rand.Text()
	for _, r := range m.w.servers {
		m.primary.Do("ACL", "SETUSER", r.name, ">"+m.password)
		if err := os.WriteFile(m.loginFile(r.name), []byte(r.name+"\n"+m.password+"\n"), 0o600); err != nil {
			m.w.t.Error(err)
		}
	}
	m.createUsers(m.primary)
	m.createUsers(m.standby)
}

func (m *managed) createUsers(s *redistest.Server) {
	for _, r := range m.w.servers {
		s.Do("ACL", "SETUSER", r.name, "reset", "on", ">"+m.password, "~*", "+@all")
	}
}

// replicate makes the standby follow the primary.
func (m *managed) replicate() {
	m.standby.Do("REPLICAOF", "127.0.0.1", m.primary.Port())
	m.standby.Await("master_link_status:up", "INFO")
}

// detach lets the standby miss all further writes.
func (m *managed) detach() { m.standby.Do("REPLICAOF", "NO", "ONE") }

// promote makes the standby the primary. The address changes for the server first, and after lag for the others.
func (m *managed) promote(lag time.Duration, first int) {
	m.detach()
	m.primary, m.standby = m.standby, m.primary
	m.lead(m.w.servers[first].name, m.primary)
	time.Sleep(lag)
	for _, r := range m.w.servers {
		m.lead(r.name, m.primary)
	}
}

// restart restarts a server, which has forgotten its users and most likely its data.
func (m *managed) restart(s *redistest.Server) {
	s.Restart()
	m.createUsers(s)
}

var runID = regexp.MustCompile(`run_id:(\w+)`)

// settle waits until the servers grant again, and the standby follows.
func (m *managed) settle() {
	m.awaitGrants()
	m.replicate()
}

// awaitGrants waits until the servers have held an election on the primary, and each has granted a permit.
func (m *managed) awaitGrants() {
	began := time.Now()
	run := runID.FindStringSubmatch(fmt.Sprint(m.primary.Do("INFO", "server")))[1]
	testenv.Await(m.w.t, "the primary has a vote of its run "+run, func() (string, bool) {
		promised := fmt.Sprint(m.primary.Do("HMGET", "permitd:state", ".promised"))
		return promised, strings.Contains(promised, run)
	})
	// The TTL makes a pause last for longer than recoveryTimeout.
	for _, r := range m.w.servers {
		ctx, cancel := context.WithTimeout(m.w.t.Context(), recoveryTimeout)
		lease, err := r.client.Acquire(ctx, "probe", client.Request{Limit: 1, TTL: time.Hour})
		cancel()
		if err == nil {
			err = lease.Release()
		}
		if err != nil {
			m.w.t.Fatalf("%s after the fault: got %v, want a grant and its release, without a pause", r.name, err)
		}
	}
	m.w.logEvent("all servers grant again after %v", time.Since(began).Round(time.Millisecond))
}

// faults are what such a service does now and then. None of them may make grants pause. In one of them, some servers
// find the new primary later by dnsLag. Servers wait 5 s for each other, so the rest is the margin for a busy machine.
func (m *managed) faults(dnsLag time.Duration) []fault {
	// failOver ends a fault in which the old primary has been killed or paused.
	failOver := func(lag time.Duration, first int) func() {
		return func() {
			m.promote(lag, first)
			m.awaitGrants()
			m.restart(m.standby)
			m.replicate()
		}
	}
	return []fault{
		func(*world, *mathrand.Rand) (string, func()) {
			m.primary.Kill()
			return "the primary is killed, and the address refuses connections", failOver(0, 0)
		},
		func(*world, *mathrand.Rand) (string, func()) {
			m.primary.Pause()
			return "the primary is silent before it is replaced", failOver(0, 0)
		},
		func(w *world, rng *mathrand.Rand) (string, func()) {
			m.primary.Kill()
			first := rng.IntN(len(w.servers))
			what := fmt.Sprintf("server%d will find the new primary %v before the others; the old is down",
				first, dnsLag)
			return what, failOver(dnsLag, first)
		},
		func(*world, *mathrand.Rand) (string, func()) {
			m.promote(0, 0)
			return "the address has moved, and the old primary stays writable", m.settle
		},
		func(*world, *mathrand.Rand) (string, func()) {
			m.primary.Kill()
			return "the primary is down before it restarts", func() {
				m.restart(m.primary)
				m.settle()
			}
		},
		func(w *world, _ *mathrand.Rand) (string, func()) {
			m.changePassword()
			for _, r := range w.servers {
				m.primary.Do("CLIENT", "KILL", "USER", r.name)
			}
			return "the password has changed. Redis has closed the connections, and is left alone", m.settle
		},
	}
}
