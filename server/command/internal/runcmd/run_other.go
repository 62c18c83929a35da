//go:build !unix

package runcmd

import (
	"errors"

	"github.com/spf13/cobra"
)

// New returns a hidden command that says which systems have permitd run.
func New() *cobra.Command {
	return &cobra.Command{
		Use: "run", Hidden: true, DisableFlagParsing: true,
		RunE: func(*cobra.Command, []string) error { return errors.New("permitd run needs Linux or macOS") },
	}
}
