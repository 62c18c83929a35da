package client

// A key stays taken after its release only if the work is known to have succeeded. The next call with that key gets
// lease_released, and drops its job. A deferred Release cannot tell a success from a failure, so the program must.

// workOutcome is what the program has said about the work under a lease.
type workOutcome int8

const (
	outcomeUnknown workOutcome = iota
	outcomeFinished
	outcomeUnfinished
)

// MarkFinished notes that the work has succeeded. For a minute after Release, another call with the same Request.Key
// then fails with the kind lease_released. Without this mark, that call gets a new lease and repeats the work.
//
// It has no effect after MarkUnfinished, after Release, or once the lease is lost.
func (l *Lease) MarkFinished() {
	l.channel.mu.Lock()
	defer l.channel.mu.Unlock()
	if l.isUnmarked() {
		l.outcome = outcomeFinished
	}
}

// MarkUnfinished notes that the work has failed, and overrides MarkFinished. After Release, another call with the same
// Request.Key gets a new lease. That is so without any mark too, but the client then logs a warning once.
func (l *Lease) MarkUnfinished() {
	l.channel.mu.Lock()
	defer l.channel.mu.Unlock()
	if !l.withdrawn() {
		l.outcome = outcomeUnfinished
	}
}

// isUnmarked reports whether the program still holds the lease, and has not marked it. The caller holds channel.mu.
func (l *Lease) isUnmarked() bool {
	return l.outcome == outcomeUnknown && !l.withdrawn() && l.lost == nil
}

// warnIfUnmarked warns of a release after which a duplicate of the job runs, although the program may not expect that.
func (l *Lease) warnIfUnmarked() {
	if !l.hasProgramsKey() {
		return
	}
	l.channel.mu.Lock()
	isUnmarked := l.isUnmarked() && !l.unused
	l.channel.mu.Unlock()
	if isUnmarked {
		l.channel.client.warnOnce("permitd: a job may run again", "a lease with a key was released without a mark, "+
			"so the next call with that key repeats the work; call MarkFinished or MarkUnfinished before the release")
	}
}
