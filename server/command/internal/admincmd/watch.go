package admincmd

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/command/internal/cli"
)

// NewWatch returns the command permitd watch.
func NewWatch() *cobra.Command {
	r := &cli.Remote{}
	every := time.Second
	cmd := &cobra.Command{
		Use:     "watch [PREFIX]",
		Short:   "Show semaphores as they change, until ^C",
		Long:    "Shows semaphores as they change, until ^C. permitd ls --help explains the columns.",
		Example: "  permitd watch ci/ --every 5s",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := r.NewClient()
			if err != nil {
				return err
			}
			defer c.Close()
			before := ""
			for {
				list, err := listSemaphores(cmd.Context(), r, c, strings.Join(args, ""))
				if cmd.Context().Err() != nil {
					return nil
				}
				if err != nil {
					return cli.WithExitCode(err)
				}
				var now strings.Builder
				if err := printSemaphores(r, &now, list, len(args) > 0); err != nil {
					return err
				}
				out := cmd.OutOrStdout()
				redraws := cli.IsTerminal(out) && !r.JSON
				for i := range list {
					if redraws && list[i].Status.DeniesEverybody { // Only a terminal shows this state.
						now.WriteString(list[i].Name)
					}
				}
				if now.String() != before {
					before = now.String()
					if redraws {
						fmt.Fprint(out, "\x1b[H\x1b[2J")
						err = printSemaphores(r, out, list, len(args) > 0)
					} else {
						_, err = io.WriteString(out, before)
					}
					if err != nil {
						return err
					}
				}
				select {
				case <-cmd.Context().Done():
					return nil
				case <-time.After(every):
				}
			}
		},
	}
	cmd.Flags().DurationVar(&every, "every", every, "polling interval")
	r.AddOutputFlags(cmd)
	return cmd
}
