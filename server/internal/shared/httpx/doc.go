// Package httpx has the small pieces of HTTP that the server, the proxy and the Go libraries share: a client's address,
// escaped paths, rate limit headers, requests that must not be sent again, the timeouts of silent connections, and
// logging that cannot block a request.
package httpx
