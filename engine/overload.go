package engine

import (
	"context"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// Every command that a client causes is charged to clients.memory or clients.pending until it is answered. That bounds
// all queues on its way: the calls of its replica, the connection to the leader, the inbox, the policy workers and the
// uncommitted batches.
const (
	// pendingMax limits the unanswered renewals, releases and attachments of one replica.
	pendingMax = 100_000
	// answersMax limits the unsent answers for a replica. Beyond it the leader disconnects the replica, which then
	// resends its commands.
	answersMax = 500_000
)

var errBacklog = &Error{
	Kind:   semaphore.ErrOverloaded.Kind,
	Detail: "too many renewals and releases are under way; try again in a second",
}

// Quotas returns the use of "memory", in estimated bytes, of its part for "balances", and of "semaphores" that are
// created on use. A replica that does not lead returns only the memory of its own clients' requests.
func (e *Engine) Quotas(ctx context.Context) map[string]semaphore.QuotaStatus {
	quotas, err := do(ctx, e, false, func(l *leader, _ time.Duration) (map[string]semaphore.QuotaStatus, error) {
		memory, semaphores := l.state.Quotas()
		return map[string]semaphore.QuotaStatus{
			"memory":     memory,
			"balances":   l.state.BalanceQuota(),
			"semaphores": semaphores,
		}, nil
	})
	if err == nil {
		return quotas
	}
	e.clients.mu.Lock()
	defer e.clients.mu.Unlock()
	return map[string]semaphore.QuotaStatus{"memory": e.clients.memory.Status()}
}

// FreezeMemory is for a process that is short of memory although its estimate is below Config.MaxBytes. The user named
// culprit may no longer raise the estimate, and others may raise it only a little (see semaphore.Quota.Freeze). This
// lasts, also through elections, until FreezeMemory is called with "".
func (e *Engine) FreezeMemory(culprit string) {
	e.culprit.Store(culprit)
	e.clients.mu.Lock()
	defer e.clients.mu.Unlock()
	e.clients.memory.Freeze(culprit)
}
