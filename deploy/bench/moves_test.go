package main

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/server/client"
)

func TestOnlyALongPauseExcusesACallThatFoundNoServer(t *testing.T) {
	other := errors.New("the lease was lost")
	for pause, want := range map[time.Duration][]error{
		4 * time.Second: {client.ErrUnavailable, other},
		6 * time.Second: {other},
	} {
		result := outageResult{pause: pause, errors: []error{client.ErrUnavailable, other}}

		got := result.withoutTimeouts().errors

		if !slices.Equal(got, want) {
			t.Errorf("after a pause of %v: got the errors %q, want %q", pause, got, want)
		}
	}
}
