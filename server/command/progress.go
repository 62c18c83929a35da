package command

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

// progress tells people what a request waits for, once that takes longer than a second.
type progress struct {
	what  string
	to    io.Writer
	began time.Time

	// mu guards the fields below.
	mu sync.Mutex
	// now is the latest answer, or nil if there was none yet.
	now     *client.Waiting
	heardAt time.Time
	told    string
	toldAt  time.Time
	// toldErr says that there was no connection at toldAt.
	toldErr bool
	visible bool
	// keyUsed says that another run used the key at some time.
	keyUsed bool
}

// showWait shows on a terminal what a command waits for, and for how long it has waited. Call stop before you print
// anything. Warnings that arrive meanwhile are printed by stop, because they would land in the middle of that line.
func showWait(cmd *cobra.Command, what string) (stop func()) {
	p := &progress{what: what, to: cmd.ErrOrStderr(), began: time.Now()}
	if !isTerminal(p.to) {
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
				p.show()
			case <-done:
				return
			}
		}
	})
	return func() {
		close(done)
		showing.Wait()
		p.clear()
		cmd.SetErr(p.to)
		fmt.Fprint(p.to, warnings.String())
	}
}

// wantedWithin writes "2 of gpu, up to 5m". A request that supersedes holders may outlast its wait.
func wantedWithin(semaphore string, r *client.Request) string {
	if r.Wait <= 0 || r.SupersedeHolders {
		return wanted(semaphore, r)
	}
	return wanted(semaphore, r) + ", up to " + parse.FormatDuration(r.Wait)
}

func (p *progress) heard(w client.Waiting) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.now = &w
	p.heardAt = time.Now()
	p.keyUsed = p.keyUsed || kindOf(w.Err) == "key_in_use"
}

// waitedForKey reports whether another run had the key.
func (p *progress) waitedForKey() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.keyUsed
}

// show tells how it goes: in place on a terminal; else when that has changed, every 30 s at most, or when the
// connection is lost or back.
func (p *progress) show() {
	p.mu.Lock()
	defer p.mu.Unlock()
	text := "waiting for " + p.what
	switch {
	case p.now == nil:
	case kindOf(p.now.Err) == "key_in_use":
		text += " · " + p.now.Err.Error()
	case p.now.Err != nil && isTerminal(p.to):
		// The terminal cuts off the end of the line.
		text = connectionFailure(p.now.Err) + " · " + text
	case p.now.Err != nil:
		text += " · no answer yet: " + p.now.Err.Error()
	default:
		where := " in line" // Scripts may look for these words in a log.
		if isTerminal(p.to) {
			where = " in the queue"
		}
		text += " · " + ordinal(p.now.Ahead+1) + where
		rest := p.now.Resting - time.Since(p.heardAt)
		switch {
		case p.now.Paused:
			text += " · paused"
		case rest > 0:
			text += " · " + resting(rest.Milliseconds())
		case p.now.Detail != "" && p.now.Cause != "permits": // being in line says that much
			text += " · " + p.now.Detail
		case p.now.Expected > 0:
			text += fmt.Sprintf(" · about %s, rarely over %s", parse.FormatAge(p.now.Expected), parse.FormatAge(p.now.Most))
		}
	}
	text = parse.Printable(text)
	failed := p.now != nil && p.now.Err != nil
	keyInUse := failed && kindOf(p.now.Err) == "key_in_use" // Its advice does not fit into one row.
	waited := time.Since(p.began)
	switch {
	case isTerminal(p.to) && !keyInUse:
		// Line wrap is off meanwhile: only the last row of a wrapped line would be overwritten.
		fmt.Fprintf(p.to, "\r\x1b[K\x1b[?7l%s · %d:%02d\x1b[?7h", text, int(waited.Minutes()), int(waited.Seconds())%60)
		p.visible = true
	case p.visible, text != p.told && (failed != p.toldErr || time.Since(p.toldAt) >= 30*time.Second):
		p.clear()
		fmt.Fprintln(p.to, "permitd:", text)
		p.told = text
		p.toldAt = time.Now()
		p.toldErr = failed
	}
}

// clear removes what show has written on a terminal.
func (p *progress) clear() {
	if p.visible {
		fmt.Fprint(p.to, "\r\x1b[K")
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
