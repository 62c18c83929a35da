package admincmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

// NewWhy returns the command permitd why.
func NewWhy() *cobra.Command {
	r := &cli.Remote{}
	cmd := &cobra.Command{
		Use:   "why [TEXT]",
		Short: "Explain why a request waits, and what would help",
		Long: "Explains why a request waits: " +
			"who holds the permits, which budget is short, who paused the semaphore. It changes nothing.\n" +
			"TEXT is a holder or a part of one, an id, a semaphore, or a pattern such as 'deploy/*'.\n" +
			"Without TEXT, the longest waits are explained. " +
			"If nobody waits for the semaphore, it says what would happen to a new request.",
		Example: "  permitd why my-job\n  permitd why gpu\n  permitd why",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				stop := cli.ShowWait(cmd, "the server")
				answer, err := c.Why(ctx, strings.Join(args, ""))
				stop()
				switch {
				case cli.KindOf(err) == client.KindQuorumUnavailable:
					return explainLostQuorum(r, err)
				case err != nil:
					return err
				case r.JSON:
					return cli.PrintJSON(cmd.OutOrStdout(), answer)
				}
				return printWhy(cmd, &answer)
			})
		},
	}
	r.AddOutputFlags(cmd)
	return cmd
}

// explainLostQuorum adds to the server's error, which names the failed nodes, what that means for waiters and what to
// do.
func explainLostQuorum(r *cli.Remote, err error) error {
	server, _, _ := strings.Cut(r.URL, ",")
	return fmt.Errorf("%w\n"+
		"This server grants, renews and frees nothing until most nodes are back.\n"+
		"If it alone is cut off from them, other servers still work.\n"+
		"Start the nodes that have stopped, even if their data is gone.\n"+
		"If a node runs, fix what its error says.\n"+
		"See %s/docs/redis#node-failure", err, strings.TrimRight(server, "/ "))
}

// printWhy prints a paragraph for the steps of each explanation, one for its actions, and one for the note.
func printWhy(cmd *cobra.Command, answer *client.WhyAnswer) error {
	out := cmd.OutOrStdout()
	var text strings.Builder
	width := cli.TextWidth(out)
	for _, e := range answer.Items {
		for i, step := range e.Steps {
			if i > 0 && width > 0 {
				text.WriteString("\n")
			}
			text.WriteString(cli.Wrap(parse.Printable(step.Text), width, "\n") + "\n")
		}
		if len(e.Actions) > 0 {
			text.WriteString("\n")
		}
		for _, a := range e.Actions {
			fmt.Fprintf(&text, "  %s:\t%s\n", parse.Printable(a.Text), parse.Printable(a.Command))
		}
		text.WriteString("\n")
	}
	text.WriteString(cli.Wrap(parse.Printable(answer.Note), width, "\n"))
	defer cli.RemindOfURL(cmd, text.String())
	aligned := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	_, err := fmt.Fprintln(aligned, strings.TrimSpace(text.String()))
	return errors.Join(err, aligned.Flush())
}
