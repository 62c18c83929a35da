package engine

import (
	"context"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// Clients can send faster than the leader answers. So every command that a client causes is charged to
// clients.memoryAllowance or clients.inflightAllowance until it is answered. That bounds all queues on its way: the
// unanswered commands of its server, the connection to the leader, the inbox, the policy workers and the uncommitted
// batches.
const (
	// inflightMax limits the unanswered renewals, releases and attachments of one server.
	inflightMax = 100_000
	// unsentAnswersMax limits the unsent answers for a server. Beyond it the leader disconnects the server, which
	// then resends its commands.
	unsentAnswersMax = 500_000
)

var errBacklog = &Error{
	Kind:   semaphore.ErrOverloaded.Kind,
	Detail: "too many renewals and releases are under way; try again in a second",
}

// Allowances returns the use of the server's own resources, under three keys. "memory" is in estimated bytes,
// "balances" is the part of that memory for the balances of budgets, and "semaphores" counts those that requests have
// created. A server that does not lead returns only the memory of its own clients' requests.
func (e *Engine) Allowances(ctx context.Context) map[string]semaphore.AllowanceStatus {
	read := func(l *leader, _ time.Duration) (map[string]semaphore.AllowanceStatus, error) {
		memory, semaphores := l.state.Allowances()
		return map[string]semaphore.AllowanceStatus{
			"memory":     memory,
			"balances":   l.state.BalanceAllowance(),
			"semaphores": semaphores,
		}, nil
	}
	allowances, err := runOnLeader(ctx, e, returnAtOnce, read)
	if err == nil {
		return allowances
	}
	e.clients.mu.Lock()
	defer e.clients.mu.Unlock()
	return map[string]semaphore.AllowanceStatus{"memory": e.clients.memoryAllowance.Status()}
}

// RateRoomUsed returns the users who are running out of room for names with a rate; see semaphore.State.RateRoomUsed.
// A server that does not lead returns none.
func (e *Engine) RateRoomUsed(ctx context.Context) map[string]float64 {
	byUser, _ := runOnLeader(ctx, e, returnAtOnce, func(l *leader, now time.Duration) (map[string]float64, error) {
		return l.state.RateRoomUsed(now), nil
	})
	return byUser
}

// FreezeMemory is for a process that is short of memory although its estimated use is below Config.MaxBytes. The given
// user may no longer raise the estimate, and others may raise it only a little (see semaphore.Allowance.Freeze). This
// lasts, also through elections, until FreezeMemory is called with "".
func (e *Engine) FreezeMemory(user string) {
	e.frozenUser.Store(user)
	e.clients.mu.Lock()
	defer e.clients.mu.Unlock()
	e.clients.memoryAllowance.Freeze(user)
}

// ErrNodesFull refuses a new request while the nodes are at their memory limit. Requests that already wait are still
// served, and so are renewals and releases.
var ErrNodesFull = &Error{
	Kind:   "nodes_full",
	Detail: "the Redis nodes are at their maxmemory; try again when leases have ended, or raise it",
}

// Full reports that this server leads and refuses new requests with ErrNodesFull.
func (e *Engine) Full() bool {
	l := leaderOf(e)
	return l != nil && l.leadership.Full()
}

// applyMemoryPressure keeps the state from growing while the nodes are full. It also passes on which user may take no
// more memory because this process is short of it (see Engine.FreezeMemory).
func (l *leader) applyMemoryPressure() {
	frozenUser, _ := l.frozenUser.Load().(string)
	l.state.FreezeMemory(frozenUser)
	if l.leadership.Full() {
		l.state.RefuseNew(ErrNodesFull)
	} else {
		l.state.RefuseNew(nil)
	}
}
