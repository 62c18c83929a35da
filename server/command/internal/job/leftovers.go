//go:build unix

package job

import "time"

// A leftover is a process that outlives the command. Nothing tells an upload from a watchdog's sleep, so after a
// success no leftover gets a signal. The job waits for them for the grace period, and then leaves them running.

// awaitLeftovers is Advance for a command that has succeeded. The grace period stands still while a sharer runs. That
// sharer's command may leave a process such as the gzip of `tee >(gzip)`. The period does not begin again, or a poller
// that starts a sharer every few seconds would keep the permits forever.
func (j *Job) awaitLeftovers(grace time.Duration) (over bool) {
	j.leftovers = nil
	j.tree.forgetEndedGroup()
	now := time.Now()
	if j.state == succeeded && j.sharer == nil {
		j.waited += now.Sub(j.checkedAt)
	}
	j.checkedAt = now
	j.updateSharer()
	j.setState(succeeded)
	if j.sharer != nil {
		return false
	}
	// This saves a listing for most jobs. Outside Linux, an orphan can be found only by its group.
	if adoptsOrphans && !j.empty || j.tree.ownGroup {
		j.leftovers = j.tree.nonDaemons()
		j.tree.forgetEndedGroup()
	}
	if len(j.leftovers) == 0 && j.tree.ownGroup { // The group has processes that /proc does not show.
		j.leftovers = []processInfo{{name: "process group", pid: j.tree.command}}
	}
	return (len(j.leftovers) == 0 || j.waited >= grace) && j.roster.markClosed()
}

// Waited returns how long a job that has Succeeded has waited for its leftovers.
func (j *Job) Waited() time.Duration { return j.waited }

// Leftovers names the processes that still run if the job has Succeeded, or those that were stopped because the
// command has failed. The result is like "sleep (4711), curl (4712)", or empty.
func (j *Job) Leftovers() string { return names(j.leftovers) }
