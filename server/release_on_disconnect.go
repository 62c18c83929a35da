package server

import (
	"errors"
	"net"
	"time"

	"github.com/permitd/permitd/engine"
)

// This file decides what becomes of a permit when its lease channel or its hold stream ends.
//
// A client that has gone should free its permit at once. But a client that is only cut off may still be working, and
// giving its permit to somebody else would exceed the limit. So a lease ends early only if the connection was closed
// from the client's side:
//
//	The request had  The connection ended by  What becomes of its permit
//	---------------  -----------------------  ------------------------------------------------------------------------
//	a lease          clientClosed             It is released at once, or after the grace that the request asked for.
//	a lease          clientSilent             It is no longer renewed, and is free when the TTL ends, whatever the
//	                                          grace.
//	a lease          serverClosed             The same as with clientSilent.
//	no grant yet     anything                 The request leaves the queue, and a grant on its way is taken back. With
//	                                          a key, its place is kept for a while.
//	an open attach   anything                 The lease is not released, and is free when its TTL ends.
//
// A network fault can reset a connection too, which is what the grace is for. It never exceeds the TTL, and the client
// libraries ask for one by default. So permitd.js does not rely on the disconnect, and sends "release" when its page is
// left. If such a tab crashes, its permit stays taken for the grace.
//
// While a lease lives, its client can attach it over a new connection to any replica. Say a tab uses the WebSocket
// directly, and holds a lease with a TTL of 60 s and no grace:
//
//   - The tab is closed. The browser closes the connection, and the next waiter gets the permit at once.
//   - The network falls silent. The server goes on renewing until it notices, after 25 s. The permit is free 60 s after
//     the last renewal.
//   - The server restarts. The lease is stored, so the tab reconnects, attaches it and works on. Otherwise it expires
//     as above. That also holds after a crash, when none of this code runs.
//
// A lease from a REST acquire does not depend on any connection.

// disconnect says how a connection ended.
type disconnect int

const (
	// clientClosed means that the connection was closed or reset by the client, or by a proxy on the way.
	clientClosed disconnect = iota
	// clientSilent means that the client stopped answering or reading.
	clientSilent
	// serverClosed means that the server had another reason to end the connection, such as a restart or a revoked
	// token.
	serverClosed
)

// releaseOnDisconnect ends a request as the table above says. granted says that its grant may have reached the client.
func releaseOnDisconnect(request *engine.Request, how disconnect, granted bool, grace time.Duration) {
	switch {
	case !granted:
		request.Untold() // The client knows of no grant, so it is safe to take one back.
	case how == clientClosed:
		request.Leave(grace) // This releases the lease when the grace is over.
	default:
		request.Abandon() // This only stops the renewals, since the client may still be working.
	}
}

// channelDisconnect says how a lease channel ended whose read or write failed with err. serverReason is nil unless the
// server closed it.
func channelDisconnect(serverReason *closeReason, err error) disconnect {
	switch {
	case serverReason != nil && *serverReason == closeSilent:
		return clientSilent
	case serverReason != nil:
		return serverClosed
	case isTimeout(err):
		return clientSilent
	}
	return clientClosed
}

// streamDisconnect says how a hold stream ended, given the result of holdStream.run.
func streamDisconnect(err error) disconnect {
	switch {
	case errors.Is(err, errClientSilent):
		return clientSilent
	case errors.Is(err, errClientLeft):
		return clientClosed
	}
	return serverClosed
}

func isTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}
