// Package relay passes connections on to a server, and lets a test cut them. It is what all faulty links have in
// common. Each suite decides what happens to the bytes: chaos holds them back, and conformance reads and drops them.
package relay

import (
	"net"
	"sync"
)

// Relay connects clients with one server. It is safe for concurrent use, and works on virtual time.
type Relay struct {
	dial func(network, addr string) (net.Conn, error)

	mu       sync.Mutex
	addr     string
	refusing bool
	// servers has the connection to the server for each connection from a client.
	servers map[net.Conn]net.Conn
}

// New returns a relay that reaches the server at addr through dial, such as [net.Dial].
func New(addr string, dial func(network, addr string) (net.Conn, error)) *Relay {
	return &Relay{addr: addr, dial: dial, servers: map[net.Conn]net.Conn{}}
}

// Accept calls handle in a new goroutine for each connection, and closes the connection afterwards. The function that
// it returns closes the listener and waits for the handlers, so cut their relays first.
func Accept(listener net.Listener, handle func(client net.Conn)) (stop func()) {
	var work sync.WaitGroup
	work.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			work.Go(func() {
				handle(client)
				_ = client.Close()
			})
		}
	})
	return func() {
		_ = listener.Close()
		work.Wait()
	}
}

// Carry connects to the server for a client. It runs the functions that copy the two directions side by side, and
// returns when both have ended. It returns immediately if the relay or the server refuses connections.
func (r *Relay) Carry(client net.Conn, copyRequests, copyResponses func(server net.Conn)) {
	r.mu.Lock()
	addr, refusing := r.addr, r.refusing
	r.mu.Unlock()
	if refusing {
		return
	}
	server, err := r.dial("tcp", addr)
	if err != nil {
		return
	}
	defer func() { _ = server.Close() }()
	if !r.add(client, server) {
		return
	}
	var responses sync.WaitGroup
	responses.Go(func() { copyResponses(server) })
	copyRequests(server)
	responses.Wait()

	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.servers, client)
}

// add records a pair of connections, unless the relay was cut during the dial.
func (r *Relay) add(client, server net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.refusing {
		r.servers[client] = server
	}
	return !r.refusing
}

// Reset ends all present connections.
func (r *Relay) Reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for client, server := range r.servers {
		_ = client.Close()
		_ = server.Close()
	}
}

// Refuse ends each new connection until Restore is called.
func (r *Relay) Refuse() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refusing = true
}

// Cut is Refuse and Reset.
func (r *Relay) Cut() {
	r.Refuse()
	r.Reset()
}

// Restore lets new connections pass again.
func (r *Relay) Restore() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refusing = false
}

// Redirect makes new connections go to the address to, if the relay has led to the address from.
func (r *Relay) Redirect(from, to string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.addr == from {
		r.addr = to
	}
}
