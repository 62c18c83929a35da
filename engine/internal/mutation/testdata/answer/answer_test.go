package answer

import (
	"testing"
	"time"
)

func TestAnswer(t *testing.T) {
	if got := answer(); got != 42 {
		t.Errorf("got %d, want 42", got)
	}
}

func TestWait(*testing.T) { time.Sleep(time.Hour) }
