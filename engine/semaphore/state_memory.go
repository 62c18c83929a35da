package semaphore

import "time"

// This file has the calls that set and report the limits on memory. memoryGuard enforces those limits.

// LimitMemory limits the estimated bytes of waiters, leases and semaphores. 0 means no limit. New ones that do not fit
// fail with ErrOverloaded. The balances of tenants and of idle names get three quarters of the limit, see
// BalanceAllowance.
func (s *State) LimitMemory(bytes int) { s.memory.setLimit(bytes) }

// BalanceAllowance returns the estimated bytes of the balances of tenants and of idle names. At its limit, only
// requests that would add a balance fail with ErrOverloaded.
func (s *State) BalanceAllowance() AllowanceStatus { return s.memory.balances.Status() }

// FreezeMemory stops the user culprit from raising the memory in use, until it is called with "". See Allowance.Freeze.
func (s *State) FreezeMemory(culprit string) { s.memory.bytes.Freeze(culprit) }

// Allowances returns the estimated bytes in use, and the number of semaphores that were created on use.
func (s *State) Allowances() (memory, semaphores AllowanceStatus) {
	return s.memory.bytes.Status(), s.memory.created.Status()
}

// RefuseNew makes new requests fail with err, as when the nodes are full, until it is called with nil. Waiters that
// come back with their Arrival are exempt. Users who have little still get a reserve, as in an Allowance whose limit is
// the size of the state when the refusals began. Tombstones do not count, since they are small on the nodes.
func (s *State) RefuseNew(err *Error) { s.memory.refuseNew(err) }

// RateRoomUsed returns, by user, the used fraction of the room for names that get their rate from a request. From 1 on,
// the new names of the user's largest routes are refused with ErrTooMany. A user is listed only with at least 0.5, and
// only for an hour after naming a rate for a new name.
func (s *State) RateRoomUsed(now time.Duration) map[string]float64 {
	return s.memory.rateRoom.Used(now)
}
