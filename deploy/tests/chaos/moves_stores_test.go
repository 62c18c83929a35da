package chaos

import (
	"crypto/x509"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/textproto"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/relay"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// moveKind is a reason for a move, with the old and the new store that it needs.
type moveKind struct {
	name     string
	embedded bool
	// noNodeLeaves says that every old node which answers stays in the list, so that none gets the mark of a move.
	noNodeLeaves bool
	setUp        func(*stores)
}

var moveKinds = []moveKind{
	{name: "a dead node swapped", noNodeLeaves: true, setUp: func(s *stores) {
		nodes := s.startNodes(4)
		s.dying = nodes[0].Server
		s.moveBetween(nodes[:3], nodes[1:])
	}},
	{name: "one Redis to three", noNodeLeaves: true, setUp: func(s *stores) {
		nodes := s.startNodes(3)
		s.moveBetween(nodes[:1], nodes)
	}},
	{name: "three new nodes", setUp: func(s *stores) { s.moveBetween(s.startNodes(3), s.startNodes(3)) }},
	{name: "a new prefix", setUp: func(s *stores) {
		nodes := s.startNodes(3)
		s.moveBetween(nodes, nodes)
		s.newKey = "shop:prod:state"
		s.newFlags = append(s.newFlags, "--redis-prefix", "shop:prod")
		s.fromFlags = append(s.fromFlags, "--from-redis-prefix", "permitd")
	}},
	{name: "new passwords with TLS", noNodeLeaves: true, setUp: (*stores).moveToTLS},
	{name: "the embedded store", embedded: true, setUp: func(s *stores) {
		s.moveBetween(nil, s.startNodes(3))
		dir := s.t.TempDir()
		s.oldFlags = []string{"--data", dir}
		s.fromFlags = []string{"--from-data", dir}
	}},
}

// stores are the old and the new store of a move.
type stores struct {
	t *testing.T
	// relayed has the servers reach each Redis through a relay, so that holdAfter can hold the mover at any step.
	relayed bool
	// oldFlags and newFlags name the two stores for permitd serve. fromFlags are added to newFlags during the move.
	oldFlags, newFlags, fromFlags []string
	oldNodes, newNodes            []redisNode
	// newKey is the key of the state on the new nodes.
	newKey string
	// dying is an old node that is killed before the move, or nil.
	dying *redistest.Server

	// gate, if set, is called for each request on a new connection to a relay. If it returns false, the request is lost.
	gate atomic.Pointer[func() bool]
}

// redisNode is a Redis server with the URL by which permitd reaches it.
type redisNode struct {
	*redistest.Server
	url string
	// direct is a connection of the test. It is used before each request of a mover, so Server.Do would be too slow.
	direct *textproto.Conn
}

func (s *stores) newNode(redis *redistest.Server, url string) redisNode {
	direct, err := textproto.Dial("tcp", redis.Addr)
	testenv.NoError(s.t, err)
	s.t.Cleanup(func() { _ = direct.Close() })
	return redisNode{redis, url, direct}
}

func (s *stores) startNodes(n int) (nodes []redisNode) {
	for range n {
		redis := redistest.Start(s.t)
		nodes = append(nodes, s.newNode(redis, s.addressOf(redis.Addr)))
	}
	return nodes
}

func (s *stores) moveBetween(from, to []redisNode) {
	list := func(nodes []redisNode) string {
		var urls []string
		for _, node := range nodes {
			urls = append(urls, node.url)
		}
		return strings.Join(urls, ",")
	}
	s.oldNodes = from
	s.newNodes = to
	s.newKey = "permitd:state"
	s.oldFlags = []string{"--redis", list(from)}
	s.newFlags = []string{"--redis", list(to)}
	s.fromFlags = []string{"--from-redis", list(from)}
}

// moveToTLS moves from the plain ports of three Redis servers to their TLS ports, and to another user.
func (s *stores) moveToTLS() {
	certificate := testenv.NewCertificate(&x509.Certificate{
		SerialNumber: big.NewInt(1),
		NotAfter:     time.Now().Add(time.Hour),
		IPAddresses:  []net.IP{net.IPv4(127, 0, 0, 1)},
	}, nil)
	cert, key := testenv.TempFile(s.t, certificate.CertPEM), testenv.TempFile(s.t, certificate.KeyPEM)
	var from, to []redisNode
	for range 3 {
		tlsAddr := testenv.Address(s.t)
		redis := redistest.Start(s.t, "--tls-port", strings.TrimPrefix(tlsAddr, "127.0.0.1:"),
			"--tls-cert-file", cert, "--tls-key-file", key, "--tls-auth-clients", "no")
		redis.Do("ACL", "SETUSER", "old", "on", ">first", "~permitd:*", "+@all")
		redis.Do("ACL", "SETUSER", "new", "on", ">second", "~permitd:*", "+@all")
		from = append(from, s.newNode(redis, "redis://old:first@"+s.addressOf(redis.Addr)))
		to = append(to, s.newNode(redis, "rediss://new:second@"+s.addressOf(tlsAddr)))
	}
	s.moveBetween(from, to)
	s.newFlags = append(s.newFlags, "--redis-ca", cert)
}

// addressOf returns the address at which the servers reach addr.
func (s *stores) addressOf(addr string) string {
	if !s.relayed {
		return addr
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testenv.NoError(s.t, err)
	r := relay.New(addr, net.Dial)
	copyAndClose := func(to net.Conn, from io.Reader) {
		_, _ = io.Copy(to, from) // Either side may end the connection.
		_ = to.Close()
	}
	stop := relay.Accept(listener, func(client net.Conn) {
		requests := io.Reader(client)
		if gate := s.gate.Load(); gate != nil {
			requests = gatedReader{client, *gate}
		}
		r.Carry(client,
			func(server net.Conn) { copyAndClose(server, requests) },
			func(server net.Conn) { copyAndClose(client, server) })
	})
	s.t.Cleanup(func() {
		r.Cut()
		stop()
	})
	return listener.Addr().String()
}

// gatedReader ends at the first data for which passes returns false.
type gatedReader struct {
	from   io.Reader
	passes func() bool
}

func (r gatedReader) Read(data []byte) (int, error) {
	n, err := r.from.Read(data)
	if n > 0 && !r.passes() {
		return 0, io.EOF
	}
	return n, err
}

// holdAfter stops the requests of new connections once the progress of the move has changed so many times, or the move
// is complete. It sends that progress on reached. Requests pass again after resume.
func (s *stores) holdAfter(changes int) (reached <-chan string, resume func()) {
	progress := make(chan string, 1)
	resumed := make(chan struct{})
	resume = sync.OnceFunc(func() { close(resumed) })
	s.t.Cleanup(resume)
	var mu sync.Mutex // mu guards changes, last and the direct connections.
	last := s.progress()
	s.gate.Store(new(func() bool {
		mu.Lock()
		defer mu.Unlock()
		if changes == 0 {
			return true
		}
		now := s.progress()
		if now == last {
			return true
		}
		last = now
		changes--
		if changes > 0 && !s.newNodesServe() {
			return true
		}
		changes = 0
		progress <- now
		<-resumed
		return false
	}))
	return progress, resume
}

// progressScript returns what a move changes under a state's key: the label, and while that says "moving", whether a
// copy has begun and the term of the state.
const progressScript = `
local label, last = unpack(redis.call('HMGET', KEYS[1], '.cluster', '.last'))
if not label or not string.find(label, 'moving to') then return label or 'unused' end
local copying = redis.call('EXISTS', (string.gsub(KEYS[1], 'state$', 'reload')))
return label .. ', copying ' .. copying .. ', term ' .. string.match(last or '0', '%d+')`

func (s *stores) progressOf(nodes []redisNode, key string) (progress []string) {
	alive := slices.DeleteFunc(slices.Clone(nodes), func(node redisNode) bool { return node.Server == s.dying })
	// These calls fail only when the test ends.
	for _, node := range alive {
		_ = node.direct.PrintfLine("EVAL %q 1 %s", progressScript, key)
	}
	for _, node := range alive {
		_, _ = node.direct.ReadLine() // This line has the length of the answer.
		answer, _ := node.direct.ReadLine()
		progress = append(progress, answer)
	}
	return progress
}

// progress describes all nodes. Each change that a move makes to a node changes the text.
func (s *stores) progress() string {
	return fmt.Sprintf("old %q, new %q", s.progressOf(s.oldNodes, "permitd:state"), s.progressOf(s.newNodes, s.newKey))
}

// newNodesServe reports whether every new node has the label of the new list, without the status of a move.
func (s *stores) newNodesServe() bool {
	lastNode := s.newNodes[len(s.newNodes)-1].url
	lastName := lastNode[strings.LastIndex(lastNode, "@")+1:] // No old list has this name, unless the prefix is new.
	return !slices.ContainsFunc(s.progressOf(s.newNodes, s.newKey), func(label string) bool {
		return !strings.Contains(label, lastName) || strings.Contains(label, "; mov")
	})
}
