// Package httpx has the small pieces of HTTP that the server, the proxy and the Go libraries share.
package httpx
