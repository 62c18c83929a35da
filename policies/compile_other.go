//go:build !linux

package policies

import (
	"os/exec"
	"time"
)

// On systems other than Linux the child that compiles is only limited by the clock, and it lives on when its parent is
// killed.

func runTied(cmd *exec.Cmd) ([]byte, error) { return cmd.CombinedOutput() }

func limitChild(time.Duration) error { return nil }
