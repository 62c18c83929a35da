package client

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// All four libraries run these cases. The file explains its steps.
func TestTheCasesOfTheWindowAndTheEarlyEnd(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../deploy/tests/conformance/testdata/window_cases.txt")
	testenv.NoError(t, err)
	for _, testCase := range strings.Split(string(text), "\n== ")[1:] {
		lines := strings.Split(strings.TrimSpace(testCase), "\n")
		t.Run(lines[0], func(t *testing.T) {
			c := &windowCase{script: newScript(t)}
			for i, line := range lines[1:] {
				step, want, _ := strings.Cut(line, "=>")

				c.do(strings.Fields(step))

				if got, want := c.effects(), strings.TrimSpace(want); got != want {
					t.Fatalf("step %d, %s: got %q, want %q", i+1, step, got, want)
				}
			}
		})
	}
}

// clockAhead is how far the server's clock is ahead of the client's.
const clockAhead = time.Hour

// windowCase plays the server.
type windowCase struct {
	*script
	// refs has the ref of each request that was sent.
	refs         []string
	markerSentAt time.Duration
	watched      *Lease
}

func (c *windowCase) do(step []string) {
	number := func(i int) int {
		n, _ := strconv.Atoi(append(step, "")[i]) // A missing number is 0.
		return n
	}
	millis := func(i int) time.Duration { return time.Duration(number(i)) * time.Millisecond }
	switch step[0] {
	case "connect":
		c.ping(millis(1), c.now+clockAhead)
	case "after":
		c.now += millis(1)
	case "priority":
		c.priority = number(1)
	case "calls":
		for range number(1) {
			c.call(waitMax, millis(2))
		}
	case "leave":
		c.ch.cancelOrRelease(c.acquire())
	case "read":
		c.receive(`{"type":"waiting","ref":%q,"ahead":10,"ahead_total":10}`, c.refs[number(1)-1])
	case "pong":
		c.now = c.markerSentAt + millis(1)
		clock := c.markerSentAt + millis(2) + clockAhead
		if step[2] == "-" {
			clock = 0
		}
		c.receive(`{"type":"pong","ref":"marker","clock_ms":%d}`, clock.Milliseconds())
	case "watch":
		c.watched = c.call(millis(1), millis(2))
	case "waiting":
		c.receive(`{"type":"waiting","ref":%q,"ahead":%d,"ahead_total":%d}`, c.watched.ref, number(1), number(2))
	case "refuse":
		c.receive(`{"type":"refused","ref":%q,"status":409,"kind":%q}`, c.watched.ref, step[1])
	default:
		c.t.Fatalf("unknown step %q", step)
	}
}

// effects describes what the client has done since the last call.
func (c *windowCase) effects() string {
	var requests, markers int
	var effects []string
	for _, m := range c.takeSent() {
		if m.Ref == markerRef {
			markers++
			c.markerSentAt = c.now
			c.ch.conn.markerWrittenAt.Store(int64(c.now))
		} else if m.Type == typeAcquire {
			requests++
			c.refs = append(c.refs, m.Ref)
		}
		if c.watched != nil && m.Ref == c.watched.ref {
			wait, err := time.ParseDuration(m.Wait)
			testenv.NoError(c.t, err)
			effects = append(effects, fmt.Sprint("wait=", wait.Milliseconds()))
		}
	}
	if c.watched != nil && len(c.watched.answer) > 0 {
		refusal, _ := errors.AsType[*Problem](<-c.watched.answer)
		effects = append(effects, "fails="+refusal.Kind)
	}
	var counts []string
	if requests > 0 {
		counts = append(counts, fmt.Sprint("requests=", requests))
	}
	if markers > 0 {
		counts = append(counts, fmt.Sprint("markers=", markers))
	}
	return strings.Join(append(counts, effects...), " ")
}
