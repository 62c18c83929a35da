//go:build unix

package command

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/callopt"
	"github.com/permitd/permitd/server/internal/job"
	"github.com/permitd/permitd/server/internal/parse"
)

const (
	// the end of the validity: the command is gone by then
	killBefore = 300 * time.Millisecond
	// timers stand still while the machine is suspended
	validityLook = 100 * time.Millisecond
	// after the validity, the supervisor kills; the permits stay taken for 300 ms or more
	watchdogLag = 100 * time.Millisecond
	// for the job of a dead run, before another run with its key may start
	keyedGraceMax = semaphore.TakeoverDelay - time.Second
	// whatever its TTL, a lease is valid for at most 9.5 minutes at a time
	termMarginMax = 9 * time.Minute
	// for the server to say what is wrong with it
	sayTimeMax = time.Second
)

// stopMargins returns how long before the end of its validity the job of a lease that is not renewed gets SIGTERM and
// SIGKILL. Both shrink with a short TTL: just before a renewal, a healthy lease of 1 s is valid for only 370 ms less
// the time of a commit.
func (r *running) stopMargins(ttl time.Duration) (term, kill time.Duration) {
	spare := max(0, ttl-time.Second)
	kill = min(killBefore, spare/10)
	if r.onLost == "kill" {
		return kill, kill
	}
	return max(kill, min(r.stopGrace, ttl/3, termMarginMax, max(spare/2, ttl/20))), kill
}

// ttlOf returns the TTL on which the margins are based. --key may have taken over a lease without one.
func ttlOf(lease *client.Lease) time.Duration { return cmp.Or(millis(lease.TTLMS), time.Minute) }

// warnOfShortGrace tells a person who has passed --stop-grace that a job may get less time when its lease is lost.
func (r *running) warnOfShortGrace(cmd *cobra.Command, ttl time.Duration) {
	grace := min(ttl/3, termMarginMax)
	if r.stopGrace <= grace || r.onLost != "term" || !cmd.Flags().Changed("stop-grace") || !isTerminal(cmd.ErrOrStderr()) {
		return
	}
	advice := "pass --ttl " + parse.FormatDuration(3*r.stopGrace)
	if r.stopGrace > termMarginMax {
		advice = "the most is " + parse.FormatDuration(termMarginMax) + ", with --ttl " + parse.FormatDuration(3*termMarginMax)
	}
	warn(cmd, "the TTL of %s cuts --stop-grace short: if the lease is lost, SIGKILL may come %s after SIGTERM; %s",
		parse.FormatDuration(ttl), parse.FormatAge(grace), advice)
}

// supervise passes signals on until the job is over. When the lease is lost, or its validity is about to end, the job
// is stopped: by then nobody else has the permits.
func (r *running) supervise(c *client.Client, lease *client.Lease, j *job.Job, signals <-chan os.Signal, stderr io.Writer) (lost bool) {
	ttl := ttlOf(lease)
	termMargin, killMargin := r.stopMargins(ttl)
	ended := lease.Context().Done()
	lookEvery := min(validityLook, ttl/50)
	look := time.NewTicker(lookEvery)
	defer look.Stop()
	var saying sync.WaitGroup
	defer saying.Wait()
	var termAt time.Time
	lastLeft := lease.Validity()
	for expired := false; ; {
		left := lease.Validity()
		suspended := lastLeft-left > 10*lookEvery
		lastLeft = left
		why, _ := errors.AsType[*client.LostError](context.Cause(lease.Context()))
		if why != nil && !slices.Contains([]string{"expired", "moved", "revoked", "disconnected"}, why.Reason) {
			left = ttl/3 + killMargin // a person has freed the permits, so there is time to end well
		}
		if expired && why == nil {
			why = &client.LostError{Reason: "expired", Detail: "permitd run was suspended"}
		}
		if !lost && (why != nil || left <= termMargin) {
			lost = true
			if r.onLost == "term" && left > killMargin {
				termAt = time.Now()
			}
			what := r.onLoss(j, left > killMargin)
			saying.Go(func() { r.say(stderr, c, lease, why, suspended, what) })
		}
		if r.onLost != "ignore" {
			j.SetDeadline(left - killMargin + watchdogLag)
			if lost {
				j.KillWithin(min(r.stopGrace, left-killMargin))
			}
		}
		if len(signals) == 0 && j.Advance(r.stopGrace, r.leftoverGrace) { // a pending ^C may be why the command has ended
			if !termAt.IsZero() && j.Overdue() && !r.quiet {
				took := time.Since(termAt)
				saying.Wait()
				say(stderr, "sent SIGKILL, because the job still ran %s after SIGTERM", parse.FormatAge(took))
			}
			return lost && r.onLost != "ignore"
		}
		select {
		case e, ok := <-j.Events():
			j.Handle(e, ok)
			expired = expired || e.Expired
		case s := <-signals:
			j.Forward(s.(syscall.Signal))
		case <-ended:
			ended = nil
		case <-look.C:
			job.ReapAsInit()
		}
	}
}

// onLoss does what --on-lost says, and describes it.
func (r *running) onLoss(j *job.Job, timeLeft bool) string {
	switch {
	case r.onLost == "ignore":
		return "the command goes on without it"
	case r.onLost == "term" && timeLeft:
		j.Stop(syscall.SIGTERM)
	default:
		j.Stop(syscall.SIGKILL)
		j.KillWithin(0) // also what was forked meanwhile
	}
	return "stopping the command"
}

// say tells the user that the lease is lost, and what that means.
func (r *running) say(stderr io.Writer, c *client.Client, lease *client.Lease, why *client.LostError, suspended bool, what string) {
	silence, err := lease.Silence()
	left := lease.Validity()
	switch {
	case r.quiet:
	case why != nil:
		say(stderr, "%v; %s", why, what)
	case suspended:
		say(stderr, "the lease could not be renewed while permitd run was suspended; %s", what)
	default:
		ctx, cancel := context.WithTimeout(callopt.WithStrict(context.Background()), sayTimeMax)
		defer cancel()
		switch unready := c.Ready(ctx); { // says more than a connection that was closed
		case ctx.Err() != nil:
			err = errors.New("the server does not answer")
		case unready != nil:
			err = unready
		}
		if err == nil { // its hold_max is over
			say(stderr, "the lease could not be renewed and ends in %s; %s; if it reached hold_max, `permitd edit --hold-max` allows longer", parse.FormatAge(left), what)
			return
		}
		say(stderr, "the lease was not renewed for %s (%v); %s", parse.FormatAge(silence), rootOf(err), what)
	}
}

// rootOf is what is at the bottom of an error: "connection refused", without the addresses.
func rootOf(err error) error {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return err
}
