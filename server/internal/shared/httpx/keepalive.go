package httpx

import (
	"net/http"
	"time"
)

// This file says how long a silent connection stays open. A connection can stop working without an error, while
// permits are held.

// IdleTimeout is how long the server and the proxy keep a caller's silent connection open between requests. It exceeds
// the 600 s for which Google's load balancer reuses connections.
const IdleTimeout = 620 * time.Second

// HTTP2Config returns settings that close a connection after 44 s of silence. All requests share that connection, so it
// is never idle while they come, and only a ping tells a dead peer from a slow answer. Some peers limit the rate of
// pings. Google's APIs do, and their own Go client therefore waits 31 s.
func HTTP2Config() *http.HTTP2Config {
	return &http.HTTP2Config{SendPingTimeout: 31 * time.Second, PingTimeout: 13 * time.Second}
}
