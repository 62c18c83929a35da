package admincmd

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

const semaphoreColumns = "SEMAPHORE LIMIT IN_USE FREE WAITING OLDEST_WAIT STATE"

// emptiedState is the STATE of a semaphore or a template whose quota is empty after a loss of data.
const emptiedState = "quota emptied by data loss"

// denyingState is only shown on a terminal, since scripts may compare STATE with ok.
const denyingState = "denies everybody"

// semaphoreRow returns the cells of semaphoreColumns, followed by RATE and LEFT. forPeople is true on a terminal.
// There, a semaphore that has only budgets shows a dash for its limit, where scripts get the number LimitMax.
func semaphoreRow(s *client.Semaphore, forPeople bool) []string {
	state := "ok"
	switch {
	case s.Definition.Paused:
		state = "paused"
	case s.Status.RestingMS > 0:
		state = "no grants for " + parse.FormatAge(cli.Millis(s.Status.RestingMS))
	case s.Status.AwaitsSave:
		state = "no grants until Redis has saved"
	case s.Status.OverCommitted > 0 && !s.Definition.ObserveOnly:
		state = "above its limit"
	case s.Status.Stalled:
		state = "stalled"
	case s.Status.HeldLong:
		state = "held unusually long"
	case s.Status.BackoffMS > 0:
		state = "backoff for " + parse.FormatAge(cli.Millis(s.Status.BackoffMS))
	case s.Status.Throttled != "":
		state = "throttled by " + describeThrottling(&s.Status)
	case s.Status.Disabled > 0:
		state = fmt.Sprintf("%d disabled", s.Status.Disabled)
	}
	if s.Status.DisabledTaken > 0 {
		state += fmt.Sprintf(", %d disabled but still held", s.Status.DisabledTaken)
	}
	if s.Definition.ObserveOnly {
		state += ", observing"
	}
	if s.Status.Emptied {
		state += ", " + emptiedState
	}
	if forPeople && s.Status.DeniesEverybody {
		state += ", " + denyingState
	}
	state = strings.TrimPrefix(state, "ok, ")
	limit := strconv.Itoa(s.Definition.Limit)
	free := strconv.Itoa(s.Status.Available)
	left := formatAmounts(s.Status.Detail().Balances)
	rates := formatRates(&s.Definition)
	if forPeople {
		rates = ratesForPeople(&s.Definition)
	}
	hasBudgets := left != "" || rates != ""
	if forPeople && hasBudgets && s.Definition.Limit == semaphore.LimitMax {
		limit, free = "-", "-"
	}
	inUse := strconv.Itoa(s.Status.InUse)
	if use := useOfAddedLimit(&s.Status); forPeople && use != "" {
		inUse = use
	}
	return []string{
		s.Name, limit, inUse, free, strconv.Itoa(s.Status.Waiting),
		parse.FormatAge(cli.Millis(s.Status.OldestWaitMS)), state, rates, left,
	}
}

// ratesForPeople is formatRates with the budgets that each tenant has: "requests=10/1s, each tenant daily=100/day".
func ratesForPeople(d *client.Definition) string {
	text := formatRates(d)
	byTenant := d.Lists().ShareBudgets
	if defaults := byTenant["*"]; len(defaults) > 0 {
		text += ", each " + d.ShareBy + " " + formatRates(&client.Definition{Limits: &client.Limits{Budgets: defaults}})
	} else if len(byTenant) > 0 {
		text += ", by " + d.ShareBy
	}
	return strings.TrimPrefix(text, ", ")
}

// foldIdleNames replaces the rows of a template's idle semaphores, if it has several, with one row such as
// "deploy/* (12 idle)". rows[i] must be the row of list[i].
func foldIdleNames(list []client.Semaphore, rows [][]string) (folded [][]string) {
	const stateColumn, leftColumn = 6, 8
	isIdle := func(i int) bool {
		st := &list[i].Status
		// Folding does not hide denyingState: if one semaphore of a template has that state, all have it.
		state := rows[i][stateColumn]
		return st.Template != "" && st.InUse+st.Cooling+st.Waiting == 0 && (state == "ok" || state == denyingState)
	}
	idle := map[string][]int{}
	for i := range list {
		if isIdle(i) {
			idle[list[i].Status.Template] = append(idle[list[i].Status.Template], i)
		}
	}
	for i, row := range rows {
		pattern := list[i].Status.Template
		idleRows := idle[pattern]
		switch {
		case !isIdle(i) || len(idleRows) == 1:
			folded = append(folded, row)
		case i == idleRows[0]:
			// The row stands for all idle names, so it leaves out what requests have added to this one.
			s := list[i]
			s.Name = fmt.Sprintf("%s (%d idle)", pattern, len(idleRows))
			if s.Status.Named.Limit != 0 {
				s.Status.Available = s.Definition.Limit
			}
			row = semaphoreRow(&s, true /* forPeople */)
			row[leftColumn] = ""
			folded = append(folded, row)
		}
	}
	return folded
}

// listSemaphores returns the semaphores whose names begin with prefix. For a table, it asks for the brief list, which
// lacks the budgets that come from templates, and fills those in by reading each template once.
func listSemaphores(ctx context.Context, r *cli.Remote, c *client.Client, prefix string) ([]client.Semaphore, error) {
	if r.JSON {
		return cli.Collect(c.Semaphores(ctx, prefix))
	}
	list, err := cli.Collect(c.BriefSemaphores(ctx, prefix))
	templates := map[string]client.Template{}
	for i, s := range list {
		mayHaveBudgets := len(s.Status.Detail().Balances) > 0 || s.Definition.ShareBy != ""
		if pattern := s.Status.Template; pattern != "" && mayHaveBudgets {
			if _, read := templates[pattern]; !read {
				// If the token may not read it, RATE stays empty.
				templates[pattern], _ = c.Template(ctx, pattern)
			}
			list[i].Definition.Limits = templates[pattern].Definition.Limits
		}
	}
	return list, err
}

// printSemaphores prints a table or JSON. Unless listIdle is true, a terminal gets only one row for all idle semaphores
// of a template.
func printSemaphores(r *cli.Remote, out io.Writer, list []client.Semaphore, listIdle bool) error {
	if r.JSON {
		return cli.PrintJSON(out, list)
	}
	rows := make([][]string, len(list))
	for i := range list {
		s := list[i]
		s.Definition = inForce(&s)
		rows[i] = semaphoreRow(&s, cli.IsTerminal(out))
	}
	if cli.IsTerminal(out) && !listIdle {
		rows = foldIdleNames(list, rows)
	}
	return cli.PrintTable(out, semaphoreColumns, rows, "RATE", "LEFT")
}

// NewLs returns the command permitd ls.
func NewLs() *cobra.Command {
	r := &cli.Remote{}
	cmd := &cobra.Command{
		Use:   "ls [PREFIX]",
		Short: "List semaphores",
		Long: "Lists semaphores. LIMIT, IN_USE and FREE count permits, and WAITING counts requests, " +
			"of which the first came OLDEST_WAIT ago.\n" +
			"STATE is ok, or says what holds up grants. " +
			"RATE has the budgets and LEFT what remains of them, if a listed semaphore has any.\n" +
			"On a terminal, the idle names of a template are one row that counts them. " +
			"Give a PREFIX to list them, which may be ''.",
		Example: "  permitd ls\n  permitd ls ci/",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				list, err := listSemaphores(ctx, r, c, strings.Join(args, ""))
				if err != nil {
					return err
				}
				listIdle := len(args) > 0
				return printSemaphores(r, cmd.OutOrStdout(), list, listIdle)
			})
		},
	}
	r.AddOutputFlags(cmd)
	return cmd
}
