package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

// NewHistory returns the command permitd history.
func NewHistory() *cobra.Command {
	r := &cli.Remote{}
	now := time.Now()
	var at, since, until time.Time
	var sinceText string
	cmd := &cobra.Command{
		Use:   "history NAME",
		Short: "List who held a semaphore, oldest first",
		Long: "Lists the recent leases of a semaphore, ended or still held, the oldest first. " +
			"A time is 03:00 (the last time that the local\n" +
			"clock showed it), \"2026-03-01 03:00\", 2026-03-01T03:00:00Z, or a duration before now such as 2h.\n" +
			"HELD is how long a lease lasted, WAITED its time in the queue, FROM the holder's address, " +
			"and OUTCOME how it ended.",
		Example: "  permitd history db --at 03:00\n  permitd history db --since 12h",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			// Say it is 03:00. Then --since 02:00 --until 04:00 was parsed as from 02:00 today until 04:00 yesterday.
			// In that case, since moves back to the last 02:00 before until.
			reversed := !until.IsZero() && until.Before(since)
			if t, ok := lastTimeOfDay(sinceText, until.Local()); ok && reversed {
				since = t
			}
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				h, err := c.History(ctx, args[0], cmp.Or(at, since), cmp.Or(at, until))
				if err != nil {
					return err
				}
				if r.JSON {
					return cli.PrintJSON(cmd.OutOrStdout(), h)
				}
				defer printCompleteness(cmd.ErrOrStderr(), &h)
				if len(h.Items) == 0 {
					fmt.Fprintf(cmd.ErrOrStderr(), "No lease of %s is on record%s%s%s.\n",
						parse.Printable(args[0]),
						timeClause("at", at), timeClause("since", since), timeClause("until", until))
					return nil
				}
				return cli.PrintTable(cmd.OutOrStdout(), "GRANTED HELD WAITED SLOTS HOLDER USER FROM OUTCOME",
					historyRows(h.Items), "TENANT", "COST")
			})
		},
	}
	timeFlag := func(t *time.Time, given *string) func(string) error {
		return func(text string) (err error) {
			*given = text
			*t, err = parsePastTime(text, now)
			return err
		}
	}
	cmd.Flags().Func("at", "only leases held at this `time`", timeFlag(&at, new(string)))
	cmd.Flags().Func("since", "only leases held at or after this `time`", timeFlag(&since, &sinceText))
	cmd.Flags().Func("until", "only leases held at or before this `time`", timeFlag(&until, new(string)))
	cmd.MarkFlagsMutuallyExclusive("at", "since")
	cmd.MarkFlagsMutuallyExclusive("at", "until")
	r.AddOutputFlags(cmd)
	return cmd
}

// parsePastTime parses "now", a time of day, a date and time, or a duration before now. A text without a time zone is
// taken to be in the zone of now.
func parsePastTime(text string, now time.Time) (time.Time, error) {
	text = strings.TrimSpace(text)
	if text == "now" {
		return now, nil
	}
	if t, ok := lastTimeOfDay(text, now); ok {
		return t, nil
	}
	t, err := parse.Time(text, now.Location())
	if err == nil {
		return t, nil
	}
	if ago, err := parse.Duration(strings.TrimSuffix(text, " ago")); err == nil && ago >= 0 {
		return now.Add(-ago), nil
	}
	// A specific error is kept. The general one is replaced, since it lacks the forms that only this function accepts.
	if cause, _ := errors.AsType[*parse.Error](err); cause.Want != parse.WantTime {
		return time.Time{}, err
	}
	return time.Time{}, errors.New(`must be a time such as 03:00, "2026-03-01 03:00" or 2026-03-01T03:00:00Z, or a duration before now such as 2h`)
}

// lastTimeOfDay parses a time of day such as 03:00 or 03:00:15, and returns its last occurrence up to now, in the zone
// of now. It returns false if text is not a time of day.
func lastTimeOfDay(text string, now time.Time) (time.Time, bool) {
	clock, err := time.Parse(time.TimeOnly, text)
	if err != nil {
		clock, err = time.Parse("15:04", text)
	}
	if err != nil {
		return time.Time{}, false
	}
	hour, minute, second := clock.Clock()
	for day := now.Day(); ; day-- {
		t := time.Date(now.Year(), now.Month(), day, hour, minute, second, clock.Nanosecond(), now.Location())
		if !t.After(now) {
			return t, true
		}
	}
}

// timeClause shows which day and zone a time flag was taken to mean. It is empty for the zero time.
func timeClause(preposition string, t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return " " + preposition + " " + t.Local().Format(time.DateTime+" MST")
}

func historyRows(entries []client.HistoryEntry) [][]string {
	rows := make([][]string, len(entries))
	for i, e := range entries {
		if e.Revoked {
			e.Outcome += " (revoked)"
		}
		if e.Reason != "" {
			e.Outcome += ": " + e.Reason
		}
		rows[i] = []string{
			e.GrantedAt.Local().Format(time.DateTime),
			shortAge(e.HeldMS),
			shortAge(e.WaitedMS),
			cmp.Or(strings.Join(e.SlotNames, ","), formatSlots(e.Slots)),
			e.Holder,
			e.Principal,
			e.Address,
			e.Outcome,
			e.Share,
			formatAmounts(e.Cost),
		}
	}
	return rows
}

// shortAge is parse.FormatAge, but exact below a second.
func shortAge(ms int64) string {
	if ms < 1000 {
		return cli.Millis(ms).String()
	}
	return parse.FormatAge(cli.Millis(ms))
}

func printCompleteness(w io.Writer, h *client.History) {
	const layout = time.DateTime + " MST"
	fmt.Fprintf(w, "The history is complete since %s.\n", h.CompleteSince.Local().Format(layout))
	for _, g := range h.Gaps {
		fmt.Fprintf(w, "Except: leases that ended from %s to %s may be missing.\n",
			g.From.Local().Format(time.DateTime), g.To.Local().Format(layout))
	}
	if !h.Stored {
		fmt.Fprintln(w, "New entries will not survive a restart: a node is low on memory.")
	}
}
