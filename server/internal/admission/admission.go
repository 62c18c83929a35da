// Package admission keeps one user from using up a server. Each limit is enforced in one place:
//
//   - connections: [Gate], when a connection is accepted and again when a request shows its user
//   - concurrent TLS handshakes: [QueueHandshakes]
//   - bytes of large messages that are half sent or half received: [Buffers]
//   - HTTP requests for permits in flight: [Inflight]
//   - concurrent requests for lists: [Listings]
//   - waiters, leases and semaphores: the allowances of engine/semaphore, on the leader; [StateBytes] gives their size
//   - requests, watches and unread messages of one lease channel: server/channel.go
//   - memory of the process: package memlimit watches it, and the server then gives the [Heaviest] user no more
//
// An allowance counts how much of a resource each user has. Up to its limit, it admits everybody. Beyond the limit it
// has a reserve of an eighth, in which it refuses the heaviest users first.
//
// All types are safe for concurrent use.
package admission

import (
	"cmp"
	"fmt"

	"github.com/permitd/permitd/engine/semaphore"
)

// These constants divide the memory limit.
const (
	// baseBytes is what a server needs without clients, including its log of recent batches.
	baseBytes = 32 << 20
	// statePercent is the part of the memory above baseBytes that waiters, leases and semaphores may take. What remains
	// is for their allowance's reserve, for connections and for garbage.
	statePercent = 60
	// clusterPercent replaces statePercent if there are other servers, because a new leader loads and renews all
	// leases while it still has its copies of its own clients' leases.
	clusterPercent = 45
	// chartsDivisor divides the limit to give the part for the console's charts.
	chartsDivisor = 32
	// connectionBytes is what an idle lease channel takes. With TLS or HTTP it is up to twice as much.
	connectionBytes = 16 << 10
)

// StateBytes returns how much of a memory limit, in bytes, the engine's state may take. 0 stands for no limit.
// A small server sets aside only half of its limit, because baseBytes would leave it little or no room for leases.
func StateBytes(memory int, clustered bool) int {
	percent := statePercent
	if clustered {
		percent = clusterPercent
	}
	return max(memory-baseBytes, memory/2, 0) / 100 * percent
}

// ChartBytes returns how much of a memory limit, in bytes, the console's charts may take. 0 stands for no limit.
func ChartBytes(memory int) int { return memory / chartsDivisor }

// MaxConnections returns the limit of connections. That is wanted, unless wanted is 0. Then it is the default, lowered
// to what fits into memory, a limit in bytes. In both cases, the limit of open files caps the result.
func MaxConnections(wanted, memory int) int {
	connections := defaultConnections
	if memory > 0 {
		connections = min(connections, max(1, memory/connectionBytes))
	}
	return min(cmp.Or(wanted, connections), max(1, fileLimit()-otherFiles))
}

// Heaviest returns the user who has the most memory, in the state or in connections.
func Heaviest(state, connections semaphore.AllowanceStatus) string {
	if connections.HeaviestUsed*connectionBytes > state.HeaviestUsed {
		return cmp.Or(connections.Heaviest, anonymous)
	}
	return cmp.Or(state.Heaviest, anonymous)
}

// anonymous is the user of a connection before its first request.
const anonymous = "anonymous"

func tooManyRequests(format string, args ...any) error {
	return &semaphore.Error{Kind: "too_many_requests", Detail: fmt.Sprintf(format, args...)}
}
