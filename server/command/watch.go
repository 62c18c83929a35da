package command

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

func newWatch() *cobra.Command {
	r := &remote{}
	every := time.Second
	cmd := &cobra.Command{
		Use:     "watch [PREFIX]",
		Short:   "Show semaphores as they change, until ^C",
		Long:    "Shows semaphores as they change, until ^C. permitd ls --help explains the columns.",
		Example: "  permitd watch ci/ --every 5s",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := r.newClient()
			if err != nil {
				return err
			}
			defer c.Close()
			before := ""
			for {
				list, err := r.listSemaphores(cmd.Context(), c, strings.Join(args, ""))
				if cmd.Context().Err() != nil {
					return nil
				}
				if err != nil {
					return withExitCode(err)
				}
				var now strings.Builder
				if err := r.printSemaphores(&now, list, len(args) > 0); err != nil {
					return err
				}
				out := cmd.OutOrStdout()
				redraws := isTerminal(out) && !r.json
				for i := range list {
					if redraws && list[i].Status.DeniesEverybody { // Only a terminal shows this state.
						now.WriteString(list[i].Name)
					}
				}
				if now.String() != before {
					before = now.String()
					if redraws {
						fmt.Fprint(out, "\x1b[H\x1b[2J")
						err = r.printSemaphores(out, list, len(args) > 0)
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
	r.addOutputFlags(cmd)
	return cmd
}
