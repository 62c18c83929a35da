package policycmd

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/command/internal/declare"
	"github.com/permitd/permitd/server/internal/parse"
)

func newPolicyEval() *cobra.Command {
	r := &cli.Remote{}
	var q policies.Question
	var attributes []string
	var available int
	var file, definitions string
	cmd := &cobra.Command{
		Use:   "eval FILE",
		Short: "Evaluate a module or a built-in policy for one request, without a server",
		Long: "Evaluates a module or a built-in policy for one request, without a server. " +
			"The exit code is 0 whatever the answer is, even if\n" +
			"the policy denies the request, crashes or rejects its configuration. " +
			"For a check that fails, use permitd policy test.\n" +
			"With --definitions and --semaphore in place of FILE, " +
			"it asks all policies of that semaphore, and shows each step.\n" +
			"An invalid definition or a missing module then gives the exit code 65. The shadow is not asked.",
		Example: "  permitd policy eval gold.wasm --attr tier=gold --limit 100 --available 20\n" +
			"  permitd policy eval builtin:size --config 'bytes 1000' --attr bytes=2500\n" +
			"  permitd policy eval --definitions limits.yaml --semaphore uploads --attr bytes=2500",
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if q.Attributes, err = cli.ReadAttributes(attributes); err != nil {
				return err
			}
			if cmd.Flags().Changed("available") {
				q.Available = &available
			}
			if definitions != "" {
				outcomes, err := askDefinitions(cmd, definitions, q.Semaphore, []policies.Question{q})
				if err != nil {
					return err
				}
				return printOutcome(r, cmd.OutOrStdout(), &outcomes[0])
			}
			if q.Config, err = readConfig(q.Config, file); err != nil {
				return err
			}
			config := policies.ReadBuiltinConfig(args[0], q.Config, nil)
			q.Config = config.Plain
			for _, text := range config.Warnings {
				cli.Warn(cmd, "%s", text)
			}
			return tryModule(cmd, args[0], func(host *policies.Host, module []byte) error {
				answer, err := host.EvaluateModule(cmd.Context(), module, q)
				if err != nil {
					return err
				}
				for _, text := range answer.Warnings {
					cli.Warn(cmd, "%s", text)
				}
				return printOutcome(r, cmd.OutOrStdout(), &policies.Outcome{Answer: answer})
			})
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&q.Semaphore, "semaphore", "", "name of the semaphore, for permitd.semaphore")
	flags.StringVar(&q.Client, "user", "", "name of the user, for permitd.client")
	flags.StringVar(&q.Holder, "holder", "", "name of the holder, for permitd.holder")
	cli.FuncFlag(flags, "time",
		"`TIME` of the request, such as 2026-01-05T09:30:00Z (default: now)",
		func(text string) (err error) {
			q.Time, err = parse.Time(text, nil)
			return err
		})
	flags.IntVar(&q.Requested, "permits", 1, "permits requested")
	flags.IntVar(&q.Limit, "limit", 100, "limit of the semaphore")
	flags.IntVar(&available, "available", 0, "permits that are free (default: the limit)")
	flags.IntVar(&q.Waiting, "waiting", 0, "how many wait")
	flags.StringArrayVar(&attributes, "attr", nil, "KEY=VALUE of the client; may be repeated")
	cli.RepeatableFlag(flags, "cost", "`BUDGET=AMOUNT` that the request declares as its cost; may be repeated",
		cli.AmountsFlag(&q.Cost))
	addConfigFlags(flags, &q.Config, &file)
	flags.BoolVar(&r.JSON, "json", false, "print JSON")
	addDefinitionsFlag(cmd, &definitions, cobra.NoArgs, "")
	cmd.MarkFlagsMutuallyExclusive("definitions", "limit")
	return cmd
}

func printOutcome(r *cli.Remote, out io.Writer, a *policies.Outcome) error {
	if r.JSON {
		return cli.PrintJSON(out, a)
	}
	decision := a.Decision
	if a.Weight > 0 {
		decision += " " + strconv.FormatInt(a.Weight, 10)
	}
	fmt.Fprintln(out, decision)
	if a.Reason != "" {
		fmt.Fprintln(out, "reason   ", parse.Printable(a.Reason))
	}
	if a.Priority != nil {
		fmt.Fprintln(out, "priority ", *a.Priority)
	}
	if a.TTLMS > 0 {
		fmt.Fprintln(out, "ttl      ", cli.Millis(a.TTLMS))
	}
	for _, budget := range slices.Sorted(maps.Keys(a.Cost)) {
		fmt.Fprintf(out, "cost      %s=%d\n", parse.Printable(budget), a.Cost[budget])
	}
	if a.Fault != nil {
		fmt.Fprintln(out, "fault    ", a.Fault.Kind, parse.Printable(a.Fault.Detail))
	}
	if a.Refused != "" {
		fmt.Fprintln(out, "refused  ", parse.Printable(a.Refused))
	}
	for _, line := range describeSteps(a.Steps) {
		fmt.Fprintln(out, parse.Printable(line))
	}
	for _, l := range a.Logs {
		fmt.Fprintln(out, "log      ", parse.Printable(l.Text))
	}
	if a.Steps == nil {
		fmt.Fprintln(out, "took     ", time.Duration(a.EvaluateNS))
	}
	return nil
}

// addDefinitionsFlag adds --definitions, with which the command asks the policies of a semaphore in a file, and takes
// no module. checkArgs then checks the other arguments, which usage names.
func addDefinitionsFlag(cmd *cobra.Command, path *string, checkArgs cobra.PositionalArgs, usage string) {
	cmd.Flags().StringVar(path, "definitions", "",
		"`FILE` of permitd import; ask all policies that --semaphore has there, in place of one module")
	cmd.MarkFlagsMutuallyExclusive("definitions", "config")
	cmd.MarkFlagsMutuallyExclusive("definitions", "config-file")
	checkWithModule := cmd.Args
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		switch {
		case !cmd.Flags().Changed("definitions"):
			return checkWithModule(cmd, args)
		case *path == "" || cmd.Flag("semaphore").Value.String() == "" || checkArgs(cmd, args) != nil:
			return fmt.Errorf("usage: %s --definitions FILE --semaphore NAME%s", cmd.CommandPath(), usage)
		}
		return nil
	}
}

// askDefinitions returns what the policies of the semaphore name, in the file at path, decide about each question.
// If a question is invalid, it returns the outcomes before it, which are not nil, and an error without an exit code.
func askDefinitions(
	cmd *cobra.Command, path, name string, questions []policies.Question,
) (outcomes []policies.Outcome, _ error) {
	file, err := declare.ReadInput(cmd, path)
	if err != nil {
		return nil, err
	}
	s, modules, err := file.Semaphore(name)
	if err != nil {
		return nil, err
	}
	steps, _ := policies.Steps(s.Definition.Policy) // Semaphore has checked the list.
	for _, step := range steps {
		for _, text := range policies.ReadBuiltinConfig(step.Name, step.Config, nil).Warnings {
			cli.Warn(cmd, "%s: %s", step.Name, text)
		}
	}
	if len(modules) == 0 {
		cli.Warn(cmd, "%s has no policy in the file", name)
	}
	err = withHost(func(host *policies.Host) error {
		outcomes, err = host.EvaluateSemaphore(cmd.Context(), s, modules, questions)
		if err != nil && outcomes == nil {
			return cli.ExitWith(cli.ExitData, fmt.Errorf("%s: %w", name, err))
		}
		return err
	})
	return outcomes, err
}

// describeSteps returns a line for each step, such as "step 2    builtin:size: allow 3", and then those that it logged.
func describeSteps(steps []policies.StepAnswer) (lines []string) {
	for i, step := range steps {
		lines = append(lines, fmt.Sprintf("step %d    %s: %s", i+1, step.Policy, describeAnswer(&step.Answer)))
		for _, l := range step.Logs {
			lines = append(lines, "  log     "+l.Text)
		}
	}
	return lines
}
