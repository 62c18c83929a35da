//go:build !linux

package policies

import (
	"os/exec"
	"time"
)

// Modules are compiled in a child process. This file has the fallbacks for what compile_linux.go does to contain it.

// runChild runs the child and returns its output. Unlike on Linux, the child lives on when its parent is killed.
func runChild(cmd *exec.Cmd) ([]byte, error) { return cmd.CombinedOutput() }

// limitChild limits neither CPU time nor memory. Only the parent's timeout stops the child.
func limitChild(time.Duration) error { return nil }
