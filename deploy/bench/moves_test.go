package main

import (
	"errors"
	"testing"

	"github.com/permitd/permitd/server/client"
)

func TestAPauseExcusesOnlyTheTimeoutsOfACallerThatRecovers(t *testing.T) {
	for name, test := range map[string]struct {
		outcomes   []error
		wantErrors int
	}{
		"it recovers":         {outcomes: []error{client.ErrUnavailable, nil}},
		"it does not recover": {outcomes: []error{nil, client.ErrUnavailable}, wantErrors: 1},
		"it loses a lease":    {outcomes: []error{errors.New("the lease was lost"), nil}, wantErrors: 1},
	} {
		var caller callerLog
		for _, outcome := range test.outcomes {
			caller.record(outcome)
		}

		got := outageResult{errors: caller.failures()}.withoutTimeouts().errors

		if len(got) != test.wantErrors {
			t.Errorf("%s: got the errors %q, want %d", name, got, test.wantErrors)
		}
	}
}
