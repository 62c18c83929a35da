//go:build !unix

package testenv

// Only Unix has controlling terminals.
func leaveTerminal() error { return nil }

func watchIfAsked() {}
