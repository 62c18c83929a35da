package cli

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/engine/shellword"
	"github.com/permitd/permitd/server/internal/parse"
)

// CheckWants refuses arguments NAME[=PERMITS]... that would limit something other than their author means, and warns of
// doubtful ones. A name that only looks like such a mistake can be written with its permits, as in 2=1.
func CheckWants(cmd *cobra.Command, args []string) error {
	for i := range args {
		if err := checkWant(cmd, args, i); err != nil {
			return err
		}
	}
	wait, _ := cmd.Flags().GetDuration("wait")
	for i, arg := range args {
		name, permits := splitWant(arg)
		isRepeated := len(permitsOf(args[:i], name)) > 0
		switch {
		case isRepeated && cmd.Name() == "consume":
			Warn(cmd, "%s is named twice, but pays once; to pay more, use --cost", name)
		case isRepeated:
			Warn(cmd, "%v", namedTwice(cmd, args, name))
		case name != strings.TrimSpace(name), strings.Contains(name, "*"), strings.Contains(name, ",") && permits != "1":
			Warn(cmd, "%q is the literal name of one semaphore", name)
		case permits == "all_free" && wait > 0 && cmd.Flags().Changed("wait"):
			Warn(cmd, "--wait is ignored: all_free does not wait")
		}
	}
	return nil
}

// listWithPermits matches a list such as db=2,gpu=3, which would otherwise ask for 3 permits of "db=2,gpu".
var listWithPermits = regexp.MustCompile(`^([^=,]+=\d+,)+[^=,]+=\d+$`)

// checkWant returns the mistake in args[i], with the form that works.
func checkWant(cmd *cobra.Command, args []string, i int) error {
	arg := args[i]
	name, permits := splitWant(arg)
	previous, _ := splitWant(args[max(i-1, 0)])
	consumes := cmd.Name() == "consume"
	isAmount := isNumber(arg) && !isNumber(previous)
	isSwitchValue := len(args) > 1 && (strings.EqualFold(arg, "true") || strings.EqualFold(arg, "false"))
	all := permitsOf(args, name)
	losesPermits := len(all) > 1 && slices.ContainsFunc(all, func(n string) bool { return n != "" && n != "1" })

	literal := "\nif that is the name of a semaphore, write " + shellword.Quote(arg) + "=1"
	switch {
	case losesPermits && !consumes:
		return namedTwice(cmd, args, name)
	case isAmount && consumes:
		budget := "BUDGET"
		if cmd.Flags().Changed("rate") {
			budget = "requests"
		}
		return fmt.Errorf("an amount needs --cost: did you mean %s --cost %s=%s?%s",
			shellword.Quote(previous), budget, arg, literal)
	case isAmount:
		return fmt.Errorf("permits follow their name after =: did you mean %s=%s?%s",
			shellword.Quote(previous), arg, literal)
	case isSwitchValue && len(switchesWith(cmd, arg)) > 0:
		return fmt.Errorf("a switch takes its value after =: did you mean %s?%s",
			strings.Join(switchesWith(cmd, arg), " or "), literal)
	case listWithPermits.MatchString(arg):
		return fmt.Errorf("spaces separate semaphores: did you mean %s?", withSpaces(arg))
	case permits == "" && strings.Contains(arg, ","):
		return fmt.Errorf("spaces separate semaphores: did you mean %s?%s", withSpaces(arg), literal)
	}
	return nil
}

// splitWant splits NAME[=PERMITS] as ReadWants does. permits is "" if the argument has none.
func splitWant(arg string) (name, permits string) {
	if name, permits, _ := strings.CutLast(arg, "="); name != "" {
		return name, permits
	}
	return arg, ""
}

// permitsOf returns the permits of each argument that names a semaphore.
func permitsOf(args []string, semaphore string) (all []string) {
	for _, arg := range args {
		if name, permits := splitWant(arg); name == semaphore {
			all = append(all, permits)
		}
	}
	return all
}

// namedTwice advises to name a semaphore once, with the sum of its permits unless only one of the arguments counts.
func namedTwice(cmd *cobra.Command, args []string, name string) error {
	if takesAny, _ := cmd.Flags().GetBool("any"); takesAny {
		return fmt.Errorf("%s is named twice; with --any, name each semaphore once", name)
	}
	sum := 0
	for _, permits := range permitsOf(args, name) {
		n, _ := parse.Int(permits) // A missing number means 1.
		sum += max(n, 1)
	}
	return fmt.Errorf("%s is named twice, and its permits do not add up; write %s=%d", name, shellword.Quote(name), sum)
}

func isNumber(text string) bool {
	_, err := strconv.Atoi(text)
	return err == nil
}

// switchesWith returns the switches of the command line, each written with a value, as --quiet=false.
func switchesWith(cmd *cobra.Command, value string) (switches []string) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if f.Value.Type() == "bool" {
			switches = append(switches, "--"+f.Name+"="+strings.ToLower(value))
		}
	})
	return switches
}

// withSpaces turns a list with commas into arguments for a shell.
func withSpaces(list string) string {
	var words []string
	for item := range strings.SplitSeq(list, ",") {
		if name, permits := splitWant(strings.TrimSpace(item)); isNumber(permits) {
			words = append(words, shellword.Quote(name)+"="+permits)
		} else if name != "" {
			words = append(words, shellword.Quote(strings.TrimSpace(item)))
		}
	}
	return strings.Join(words, " ")
}
