package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/engine/shellword"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/parse"
)

// periodFlag matches the flags with which other tools take the period of a rate.
var periodFlag = regexp.MustCompile(`^--(per|period|window)(=|$)`)

// mistakeText returns the text of err, with advice if the command, a flag or the number of arguments is wrong.
// args is the whole command line.
func mistakeText(cmd *cobra.Command, args []string, err error) string {
	text := err.Error()
	// A guess such as "get semaphores" is a valid command line, so only the server refuses it.
	if HasExitCode(err) && KindOf(err) != client.KindUnknownSemaphore {
		return text
	}
	words := positionalArgs(cmd, args)
	depth := strings.Count(cmd.CommandPath(), " ")
	flag, isUnknownFlag := errors.AsType[*pflag.NotExistError](err)
	if isUnknownFlag && len(args) > depth+1 && cmd.Flags().NArg() == 0 {
		// In "permitd --json get db", cobra mistakes the command for the flag's value.
		isSubcommand := func(arg string) bool { return slices.Contains(subcommandNames(cmd), arg) }
		if slices.ContainsFunc(args[depth+1:], isSubcommand) {
			return text + "; put flags after the command"
		}
	}
	if cmd.HasSubCommands() && len(words) > depth {
		unknown := words[depth]
		return fmt.Sprintf("unknown command %q for %q; ", unknown, cmd.CommandPath()) + commandHint(cmd, unknown, words)
	}
	switch {
	case strings.Contains(text, "the rate must be") && slices.ContainsFunc(args, periodFlag.MatchString):
		// In "create sms --rate 100 --per 1h", the rate is refused before the unknown flag is seen.
		return "the period is a part of the rate, so write " + advisedRate(args)
	case isUnknownFlag:
		name := cmp.Or(flag.GetSpecifiedShortnames(), flag.GetSpecifiedName())
		if lacksDashes(cmd, args) {
			text += "\nput -- before the command: permitd run NAME [flags] -- COMMAND"
		} else if hasWord("burst per period window", name) && cmd.Flag("rate") != nil {
			return text + "; the period and the burst are parts of a rate, so write " + advisedRate(args)
		} else if similar := similarFlags(cmd, name); len(similar) > 0 {
			return text + "; did you mean --" + strings.Join(similar, " or --") + "?"
		} else {
			text += overview(cmd)
		}
	case strings.Contains(text, " arg(s), "): // This is cobra's "accepts 2 arg(s), received 1".
		text = usage(cmd)
	case strings.HasPrefix(text, "unknown command"): // Cobra also says so if a command takes no arguments.
		text += overview(cmd)
	}
	if rate := misplacedRate(words[min(depth, len(words)):], err); rate != "" && cmd.Flag("rate") != nil {
		text += fmt.Sprintf("\n%s is a rate, so write --rate %s", rate, shellword.Quote(rate))
	}
	// In "delete policy gold", the second word is probably not the name of a semaphore.
	if hint := pairHint(cmd, newGuess(words)); hint != "" && depth == 1 {
		text += "\n" + hint
	}
	return text
}

// advisedRate returns the flag --rate or --budget that says what a command line with --per or --burst means. It is
// quoted for a shell. What the command line lacks comes from an example.
func advisedRate(args []string) string {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.ParseErrorsAllowlist.UnknownFlagsHandling = pflag.IgnoreUnknownFlag
	var parts parse.RateParts
	var budget string
	for name, value := range map[string]*string{
		"rate": &parts.Rate, "limit": &parts.Limit, "budget": &budget, "burst": &parts.Burst,
		"per": &parts.Period, "period": &parts.Period, "window": &parts.Period,
	} {
		flags.StringVar(value, name, "", "")
	}
	_ = flags.Parse(args) // The flags before an error are enough.

	flag, prefix := "--rate ", ""
	if name, value, found := strings.Cut(budget, "="); found && parts.Rate == "" {
		flag, prefix = "--budget ", name+"="
		parts.Rate = value
	}
	return flag + shellword.Quote(prefix+parts.Join())
}

// misplacedRate returns a rate that stands in the place of a number or of a further name, as in "create mail 2/s",
// "acquire mail=2/s" and "--limit 2/s". Otherwise it returns "". args are the positional arguments of the command.
func misplacedRate(args []string, err error) string {
	if e, ok := errors.AsType[*parse.Error](err); ok && parse.IsRateList(e.Value) {
		return e.Value
	}
	for i, arg := range args {
		if i > 0 && parse.IsRateList(arg) {
			return arg
		}
		if at := strings.LastIndexByte(arg, '='); at > 0 && parse.IsRateList(arg[at+1:]) {
			return arg[at+1:]
		}
	}
	return ""
}

// positionalArgs returns the command line without its flags. Cobra has parsed it only up to the first wrong flag.
func positionalArgs(cmd *cobra.Command, args []string) []string {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.AddFlagSet(cmd.Flags())
	flags.ParseErrorsAllowlist.UnknownFlagsHandling = pflag.IgnoreUnknownFlag
	_ = flags.ParseAll(args, func(*pflag.Flag, string) error { return nil }) // The words before an error are enough.
	return flags.Args()
}

// commandHint returns advice on an unknown subcommand of parent. Meaning comes before spelling, by which "top" would
// lead to topup.
func commandHint(parent *cobra.Command, unknown string, words []string) string {
	g := newGuess(words)
	if hint := pairHint(parent.Root(), g); hint != "" {
		return hint
	}
	if parent.HasParent() {
		names := subcommandNames(parent)
		return cmp.Or(suggest(parent, similarNames(unknown, names)), "its commands are "+strings.Join(names, ", "))
	}
	if hint := verbHint(parent, g.second); hint != "" && hasWord(impliedNouns, g.first) {
		return hint
	}
	hint := verbHint(parent, g.first)
	if hint == "" && slices.Contains(subcommandNames(parent), g.second) { // An example is "rollout history".
		hint = suggest(parent, []string{g.second})
	}
	return cmp.Or(hint, "see permitd --help")
}

// pairHint returns advice on a guess of guessedTasks or guessedPairs, or "". It never suggests cmd itself.
func pairHint(cmd *cobra.Command, g guess) string {
	for _, row := range guessedTasks {
		if g.isPair(row.nouns, row.verbs) || row.nouns == "" && hasWord(row.verbs, g.first) {
			return row.advice
		}
	}
	for _, row := range guessedPairs {
		paths := strings.Split(row.commands, " or ")
		if g.isPair(row.nouns, row.verbs) && !slices.Contains(paths, cmd.Name()) {
			return suggest(cmd.Root(), paths)
		}
	}
	return ""
}

// verbHint suggests the commands that one word means or resembles. It returns "" if there are none.
func verbHint(root *cobra.Command, verb string) string {
	for _, row := range guessedVerbs {
		if hasWord(row.verbs, verb) {
			return suggest(root, strings.Split(row.commands, " or "))
		}
	}
	if similar := similarNames(verb, subcommandNames(root)); len(similar) > 0 {
		return suggest(root, similar)
	}
	// Of the guessed verbs, only those that read may be misspelled. Otherwise "look" would lead to "lock".
	if similar := similarNames(verb, strings.Fields(readVerbs)); len(similar) > 0 {
		return verbHint(root, similar[0])
	}
	return ""
}

// suggest says what each of these commands under parent does, and how to call it. Without commands it returns "".
func suggest(parent *cobra.Command, paths []string) string {
	if len(paths) == 0 {
		return ""
	}
	lines := []string{"did you mean " + strings.Join(paths, " or ") + "?"}
	for _, path := range paths {
		if cmd, _, err := parent.Find(strings.Fields(path)); err == nil && !cmd.Hidden { // Windows hides run.
			lines = append(lines, cmd.Short+":", "  "+useLine(cmd))
		}
	}
	return strings.Join(lines, "\n")
}

func useLine(cmd *cobra.Command) string { return strings.TrimSuffix(cmd.UseLine(), " [flags]") }

// usage returns the usage line of a command, and what people most often need to know beside it.
func usage(cmd *cobra.Command) string {
	line := "usage: " + useLine(cmd)
	switch {
	case cmd.Name() == "promote":
		return line + "\npermitd queue NAME lists the ID of each waiter"
	case cmd.Name() == "renew":
		return line + "\nto renew with a different TTL, pass --ttl"
	case cmd.Use == "rm POLICY":
		return line + "\n" + howToRemovePolicy
	case strings.HasSuffix(cmd.Use, " ID"):
		return line + "\npermitd ps lists the ID of each lease"
	}
	return line
}

// lacksDashes reports whether an unknown flag probably belongs to the command that permitd run is to start.
func lacksDashes(cmd *cobra.Command, args []string) bool {
	hasCommand := cmd.Name() == "run" && cmd.Flags().NArg() > 1
	return hasCommand && !slices.Contains(args, "--") && !cmd.Flags().Changed("shell")
}

// similarFlags returns the flags that an unknown one may mean. name and the results lack the dashes.
func similarFlags(cmd *cobra.Command, name string) []string {
	switch {
	case hasWord("nonblock nb no-wait nowait", name) && cmd.Flag("wait") != nil:
		return []string{"wait 0"}
	case hasWord("poll async", name) && cmd.Flag("stay") != nil:
		return []string{"stay"}
	case len(name) <= 2: // So short a name would resemble too many flags.
		return nil
	}
	return similarNames(name, flagNames(cmd))
}

// overview lists the arguments and flags of a command, for the end of an error.
func overview(cmd *cobra.Command) string {
	if !cmd.HasParent() {
		return "; permitd --help lists the commands, and permitd serve --help the server's flags"
	}
	return "\n" + usage(cmd) + "\nflags: --" + strings.Join(flagNames(cmd), ", --")
}

func flagNames(cmd *cobra.Command) (names []string) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden || !cmd.HasParent() { // The root hides the server's flags only to keep its help short.
			names = append(names, f.Name)
		}
	})
	return names
}

func subcommandNames(parent *cobra.Command) (names []string) {
	for _, cmd := range parent.Commands() {
		if cmd.IsAvailableCommand() {
			names = append(names, cmd.Name())
		}
	}
	return names
}

// typedMax is longer than any command or flag. Comparing a huge text with each of them would take seconds.
const typedMax = 100

// similarNames returns the names that begin with typed, or else those that differ from it by the fewest letters.
func similarNames(typed string, names []string) []string {
	if typed == "" || len(typed) > typedMax {
		return nil
	}
	letters := func(word string) []rune { return slices.Sorted(slices.Values([]rune(word))) }
	parent := &cobra.Command{} // Cobra compares only the names of commands, so each name stands in as one.
	for _, name := range names {
		if slices.Equal(letters(typed), letters(name)) { // Cobra would count two swapped letters as two mistakes.
			return []string{name}
		}
		parent.AddCommand(&cobra.Command{Use: name, Run: PrintHelp})
	}
	// At most a third of the letters may be wrong. Otherwise --all would resemble --url.
	for distance := range min(len(typed)/3, 2) + 1 {
		parent.SuggestionsMinimumDistance = distance
		if similar := parent.SuggestionsFor(typed); len(similar) > 0 {
			return similar
		}
	}
	return nil
}
