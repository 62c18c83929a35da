//go:build unix

package runcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/callopt"
	"github.com/permitd/permitd/server/internal/job"
	"github.com/permitd/permitd/server/internal/parse"
)

const (
	// killMarginMax is the longest time by which SIGKILL precedes the end of the lease's validity.
	killMarginMax = 300 * time.Millisecond
	// validityPollInterval is the longest time between two checks of the validity. A single timer would not do, because
	// timers stand still while the machine is suspended.
	validityPollInterval = 100 * time.Millisecond
	// watchdogLag is how much later the job's supervisor kills it if run has not. That is safe, because the permits
	// stay taken for 300 ms or more after the validity.
	watchdogLag = 100 * time.Millisecond
	// keyedGraceMax is how long the job of a dead run has to stop, before another run with its key may start.
	keyedGraceMax = semaphore.TakeoverDelay - time.Second
	// termMarginMax is the longest time by which SIGTERM precedes the end of the validity. Whatever its TTL, a lease is
	// valid for at most 9.5 minutes at a time.
	termMarginMax = 9 * time.Minute
	// diagnosisTimeout is how long the server may take to report why it is not ready.
	diagnosisTimeout = time.Second
)

// The client reports these reasons for a lost lease, besides the causes of its end that package semaphore names.
const (
	lostRevoked      = "revoked"
	lostDisconnected = "disconnected"
)

// stopMargins returns how long before the end of its validity the job of a lease that is not renewed gets SIGTERM and
// SIGKILL. Both shrink with a short TTL: just before a renewal, a healthy lease of 1 s is valid for only 370 ms less
// the time of a commit.
func (r *runOptions) stopMargins(ttl time.Duration) (term, kill time.Duration) {
	spare := max(0, ttl-time.Second)
	kill = min(killMarginMax, spare/10)
	if r.onLost == "kill" {
		return kill, kill
	}
	return max(kill, min(r.stopGrace, ttl/3, termMarginMax, max(spare/2, ttl/20))), kill
}

// ttlOf returns the TTL on which the margins are based. --key may have taken over a lease without one.
func ttlOf(lease *client.Lease) time.Duration { return cmp.Or(cli.Millis(lease.TTLMS), time.Minute) }

// warnOfShortGrace warns a person who has passed --stop-grace that a job may get less time when its lease is lost.
func (r *runOptions) warnOfShortGrace(cmd *cobra.Command, ttl time.Duration) {
	grace := min(ttl/3, termMarginMax)
	cutShort := r.stopGrace > grace && r.onLost == "term"
	if !cutShort || !cmd.Flags().Changed("stop-grace") || !cli.IsTerminal(cmd.ErrOrStderr()) {
		return
	}
	advice := "pass --ttl " + parse.FormatDuration(3*r.stopGrace)
	if r.stopGrace > termMarginMax {
		advice = fmt.Sprintf("the most is %s, with --ttl %s",
			parse.FormatDuration(termMarginMax), parse.FormatDuration(3*termMarginMax))
	}
	cli.Warn(cmd, "the TTL of %s cuts --stop-grace short: if the lease is lost, SIGKILL may come %s after SIGTERM; %s",
		parse.FormatDuration(ttl), parse.FormatAge(grace), advice)
}

// supervise passes signals on until the job is over. When the lease is lost, or its validity is about to end, the job
// is stopped: by then nobody else has the permits.
func (r *runOptions) supervise(
	c *client.Client, lease *client.Lease, j *job.Job, signals <-chan os.Signal, stderr io.Writer,
) (lost bool) {
	ttl := ttlOf(lease)
	termMargin, killMargin := r.stopMargins(ttl)
	ended := lease.Context().Done()
	pollInterval := min(validityPollInterval, ttl/50)
	poll := time.NewTicker(pollInterval)
	defer poll.Stop()
	var reporting sync.WaitGroup
	defer reporting.Wait()
	var termAt time.Time
	// Without its monotonic reading, the time also passes while the machine is suspended.
	lastPoll := time.Now().Round(0)
	expired := false
	reportedSharer := false
	for {
		validityLeft := lease.Validity()
		// The supervisor's deadline passes only if this process has missed it.
		suspended := expired || time.Since(lastPoll) > 10*pollInterval
		lastPoll = time.Now().Round(0)
		cause, _ := errors.AsType[*client.LostError](context.Cause(lease.Context()))
		if cause != nil && freedByPerson(cause) {
			// The permits are free already, so haste gains nothing, and the job gets time to end well.
			validityLeft = ttl/3 + killMargin
		}
		if !lost && (cause != nil || expired || validityLeft <= termMargin) {
			lost = true
			if r.onLost == "term" && validityLeft > killMargin {
				termAt = time.Now()
			}
			action := r.handleLoss(j, validityLeft > killMargin)
			reporting.Go(func() { r.reportLoss(stderr, c, lease, cause, suspended, action) })
		}
		if r.onLost != "ignore" {
			j.SetDeadline(validityLeft - killMargin + watchdogLag)
			if lost {
				j.KillWithin(min(r.stopGrace, validityLeft-killMargin))
			}
		}
		// Pending signals go first, because a ^C may be why the command has ended.
		if len(signals) == 0 && j.Advance(r.stopGrace, r.leftoverGrace) {
			if !termAt.IsZero() && j.Overdue() && !r.quiet {
				took := time.Since(termAt)
				reporting.Wait()
				cli.PrintNotice(stderr, "sent SIGKILL, because the job still ran %s after SIGTERM",
					parse.FormatAge(took))
			}
			return lost && r.onLost != "ignore"
		}
		if !reportedSharer && !r.quiet && j.Awaited() != "" {
			reportedSharer = true
			cli.PrintNotice(stderr, "the command has ended; waiting for %s, which shares its permits", j.Awaited())
		}
		select {
		case e, ok := <-j.Events():
			j.Handle(e, ok)
			expired = expired || e.Expired
		case s := <-signals:
			j.Forward(s.(syscall.Signal))
		case <-ended:
			ended = nil
		case <-poll.C:
			job.ReapAsInit()
		}
	}
}

// freedByPerson reports whether somebody has released or broken a lost lease, or deleted its semaphore.
func freedByPerson(loss *client.LostError) bool {
	switch loss.Reason {
	case semaphore.EndExpired, semaphore.EndMoved, lostRevoked, lostDisconnected:
		return false
	}
	return true
}

// handleLoss carries out --on-lost, and returns a description of what it did.
func (r *runOptions) handleLoss(j *job.Job, timeLeft bool) string {
	switch {
	case r.onLost == "ignore":
		return "the command goes on without it"
	case r.onLost == "term" && timeLeft:
		j.Stop(syscall.SIGTERM)
	default:
		j.Stop(syscall.SIGKILL)
		// This also kills processes that were forked meanwhile.
		j.KillWithin(0)
	}
	return "stopping the command"
}

// reportLoss prints that the lease is lost, and what that means.
func (r *runOptions) reportLoss(
	stderr io.Writer, c *client.Client, lease *client.Lease, cause *client.LostError, suspended bool, action string,
) {
	silence, err := lease.Silence()
	left := lease.Validity()
	switch {
	case r.quiet:
	case cause != nil && cause.Reason != semaphore.EndExpired:
		cli.PrintNotice(stderr, "%v; %s", cause, action)
	case lease.Expiring():
		cli.PrintNotice(stderr, "the lease could not be renewed and ends in %s; %s; "+
			"it reached hold_max, and `permitd edit --hold-max` allows longer", parse.FormatAge(left), action)
	case suspended:
		cli.PrintNotice(stderr, "the lease could not be renewed while permitd run was suspended; %s", action)
	case cause != nil && silence < ttlOf(lease)/2:
		// The lease cannot have run out yet, so the server has forgotten it.
		cli.PrintNotice(stderr, "the server no longer has the lease, perhaps after a loss of data; %s", action)
	default:
		ctx, cancel := context.WithTimeout(callopt.WithStrict(context.Background()), diagnosisTimeout)
		defer cancel()
		// The server's own reason explains more than a connection that was closed.
		readyErr := c.Ready(ctx)
		switch {
		case ctx.Err() != nil:
			err = errors.New("the server does not answer")
		case readyErr != nil:
			err = readyErr
		case err == nil:
			err = errors.New("the server was down or slow, and is ready again")
		}
		cli.PrintNotice(stderr, "the lease was not renewed for %s (%v); %s",
			parse.FormatAge(silence), rootCause(err), action)
	}
}

// rootCause is what is at the bottom of an error: "connection refused", without the addresses.
func rootCause(err error) error {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return err
}
