package cli

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/parse"
)

// These are ANSI escape sequences for the status line.
const (
	clearLine   = "\r\x1b[K"
	lineWrapOff = "\x1b[?7l"
	lineWrapOn  = "\x1b[?7h"
)

// Progress shows what a request waits for, once that takes longer than a second.
type Progress struct {
	what  string
	to    io.Writer
	began time.Time

	// mu guards the fields below.
	mu sync.Mutex
	// latest is the last answer, or nil if there was none yet.
	latest    *client.Waiting
	updatedAt time.Time
	// logged is the last text that was printed as a line of its own.
	logged   string
	loggedAt time.Time
	// loggedErr is true if there was no connection at loggedAt.
	loggedErr bool
	// visible is true while the terminal shows a status line, which Clear removes.
	visible bool
	// keyUsed is true if the request has had to wait for another permitd run with the same --key.
	keyUsed bool
}

// NewProgress returns a Progress for a wait that begins now. what completes the text "waiting for". The caller calls
// Show once a second, and Clear at the end.
func NewProgress(to io.Writer, what string) *Progress {
	return &Progress{what: what, to: to, began: time.Now()}
}

// ShowWait shows on a terminal what a command waits for, and for how long it has waited. Call stop before you print
// anything. Warnings that arrive meanwhile are printed by stop, because they would land in the middle of that line.
func ShowWait(cmd *cobra.Command, what string) (stop func()) {
	p := NewProgress(cmd.ErrOrStderr(), what)
	if !IsTerminal(p.to) {
		return func() {}
	}
	var warnings strings.Builder
	cmd.SetErr(&warnings)
	done := make(chan struct{})
	var showing sync.WaitGroup
	showing.Go(func() {
		for tick := time.Tick(time.Second); ; {
			select {
			case <-tick:
				p.Show()
			case <-done:
				return
			}
		}
	})
	return func() {
		close(done)
		showing.Wait()
		p.Clear()
		cmd.SetErr(p.to)
		fmt.Fprint(p.to, warnings.String())
	}
}

// Update takes the latest answer about the wait. Any goroutine may call it.
func (p *Progress) Update(w client.Waiting) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.latest = &w
	p.updatedAt = time.Now()
	p.keyUsed = p.keyUsed || KindOf(w.Err) == client.KindKeyInUse
}

// WaitedForKey reports whether the request has had to wait for another permitd run with the same --key.
func (p *Progress) WaitedForKey() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.keyUsed
}

// describe returns what the request waits for, and why. The caller holds mu.
func (p *Progress) describe() string {
	text := "waiting for " + p.what
	switch {
	case p.latest == nil:
	case KindOf(p.latest.Err) == client.KindKeyInUse:
		text += " · " + p.latest.Err.Error()
	case p.latest.Err != nil && IsTerminal(p.to):
		// The cause comes first, because the terminal cuts off the end of a long line.
		text = connectionFailure(p.latest.Err) + " · " + text
	case p.latest.Err != nil:
		text += " · no answer yet: " + p.latest.Err.Error()
	default:
		where := " in line" // Scripts may look for these words in a log.
		if IsTerminal(p.to) {
			where = " in the queue"
		}
		text += " · " + ordinal(p.latest.Ahead+1) + where
		pauseLeft := p.latest.Resting - time.Since(p.updatedAt)
		switch {
		case p.latest.Paused:
			text += " · paused"
		case pauseLeft > 0:
			text += " · " + DescribeRecoveryPause(pauseLeft.Milliseconds(), 0)
		case p.latest.Detail != "" && p.latest.Cause != client.CausePermits:
			// The cause "permits" would add nothing to the place in the queue.
			text += " · " + p.latest.Detail
		case p.latest.Expected > 0:
			text += fmt.Sprintf(" · about %s, rarely over %s",
				parse.FormatAge(p.latest.Expected), parse.FormatAge(p.latest.Most))
		}
	}
	return parse.Printable(text)
}

// DescribeRecoveryPause explains why nothing is granted for ms. In the last limitsOnlyMS of that time, only the
// semaphores with a limit are held back.
func DescribeRecoveryPause(ms, limitsOnlyMS int64) string {
	all := "nothing is granted for another " + parse.FormatAge(Millis(ms-limitsOnlyMS))
	limits := "semaphores with a limit grant nothing for another " + parse.FormatAge(Millis(ms))
	const why = ": the nodes may have lost data, and earlier leases must end first"
	switch limitsOnlyMS {
	case 0:
		return all + why
	case ms:
		return limits + why
	}
	return all + ", and " + limits + why
}

// Show prints the state of the wait. A terminal gets a status line that is overwritten. A log gets a line when the
// text has changed: at most every 30 s, but at once when the connection is lost or back.
func (p *Progress) Show() {
	p.mu.Lock()
	defer p.mu.Unlock()
	text := p.describe()
	failed := p.latest != nil && p.latest.Err != nil
	keyInUse := failed && KindOf(p.latest.Err) == client.KindKeyInUse // This error is too long for a status line.
	waited := time.Since(p.began)
	due := failed != p.loggedErr || time.Since(p.loggedAt) >= 30*time.Second
	switch {
	case IsTerminal(p.to) && !keyInUse:
		// Line wrap is off meanwhile: only the last row of a wrapped line would be overwritten.
		fmt.Fprintf(p.to, clearLine+lineWrapOff+"%s · %d:%02d"+lineWrapOn,
			text, int(waited.Minutes()), int(waited.Seconds())%60)
		p.visible = true
	case p.visible, text != p.logged && due:
		p.Clear()
		fmt.Fprintln(p.to, "permitd:", text)
		p.logged = text
		p.loggedAt = time.Now()
		p.loggedErr = failed
	}
}

// Clear removes what Show has written on a terminal.
func (p *Progress) Clear() {
	if p.visible {
		fmt.Fprint(p.to, clearLine)
		p.visible = false
	}
}

// ordinal writes 1st, 2nd, 3rd, 4th.
func ordinal(n int) string {
	suffix := "th"
	if n%100 < 11 || n%100 > 13 {
		switch n % 10 {
		case 1:
			suffix = "st"
		case 2:
			suffix = "nd"
		case 3:
			suffix = "rd"
		}
	}
	return strconv.Itoa(n) + suffix
}
