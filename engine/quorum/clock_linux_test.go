package quorum

import (
	"testing"
	"time"
)

func TestAMissingBootClockAddsNothingToTheRunningTime(t *testing.T) {
	if ahead := bootAhead(1000, time.Minute); ahead != 0 { // there is no clock of this number
		t.Errorf("a missing clock is %v ahead, want 0", ahead)
	}
}
