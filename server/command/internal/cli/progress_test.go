package cli

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/server/client"
)

func TestRunSaysWhyItWaits(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	p := &Progress{what: "llm", to: &out}
	p.Update(client.Waiting{Cause: "budget", Detail: "tokens are short"})
	p.Show()
	want := "permitd: waiting for llm · 1st in line · tokens are short\n"
	if diff := cmp.Diff(want, out.String()); diff != "" {
		t.Errorf("progress (-want +got):\n%s", diff)
	}
}

func TestWhoWaitsIsToldWhenTheConnectionIsLostAndBack(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	p := &Progress{what: "job", to: &out, began: time.Now()}
	for _, w := range []client.Waiting{
		{Ahead: 2}, {Ahead: 1}, {Err: syscall.ECONNREFUSED}, {Err: syscall.ECONNREFUSED}, {Ahead: 0},
	} {
		p.Update(w)
		p.Show()
	}
	// A mere move in the queue and a repeated error print no new line.
	want := "permitd: waiting for job · 3rd in line\n" +
		"permitd: waiting for job · no answer yet: connection refused\n" +
		"permitd: waiting for job · 1st in line\n"
	if diff := cmp.Diff(want, out.String()); diff != "" {
		t.Errorf("progress (-want +got):\n%s", diff)
	}
}
