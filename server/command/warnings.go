package command

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/server/internal/lint"
	"github.com/permitd/permitd/server/internal/parse"
)

// warn tells of input that is accepted, but probably not what was meant.
func warn(cmd *cobra.Command, format string, args ...any) {
	out := cmd.ErrOrStderr()
	label := "permitd: warning:"
	// The stderr of token new is the token's file, so the warning becomes a comment in the YAML on stdout.
	if cmd.CommandPath() == "permitd token new" && cmd.Flags().NArg() > 0 && !isTerminal(out) {
		out = cmd.OutOrStdout()
		label = "# warning:"
	}
	if quiet, _ := cmd.Flags().GetBool("quiet"); !quiet {
		printWrapped(out, label+" "+parse.Printable(fmt.Sprintf(format, args...)))
	}
}

func warnerOf(cmd *cobra.Command) func(string) {
	return func(text string) { warn(cmd, "%s", text) }
}

func warnAll(cmd *cobra.Command, warnings []string) {
	for _, text := range warnings {
		warn(cmd, "%s", text)
	}
}

// warningHandler is a client's log that passes on the server's warnings and drops the rest: commands say themselves
// what they wait for.
type warningHandler struct {
	slog.Handler
	warn func(string)
}

func (warningHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h warningHandler) Handle(_ context.Context, r slog.Record) error {
	for a := range r.Attrs {
		if a.Key == "warning" {
			h.warn(a.Value.String())
		}
	}
	return nil
}

// singleValue is a flag of which only the last use counts. It remembers them all.
type singleValue struct {
	pflag.Value
	given []string
}

func (v *singleValue) Set(text string) error {
	v.given = append(v.given, text)
	return v.Value.Set(text)
}

// zeroIsDefault has the flags that take 0 for "not given".
var zeroIsDefault = []string{"limit", "ttl", "max-waiters", "permits"}

// overriddenBy has the flags that have no effect beside another.
var overriddenBy = map[string]string{
	"token":       "token-file",
	"version":     "none",
	"on-fault":    "none",
	"timeout":     "none",
	"isolation":   "none",
	"config":      "none",
	"config-file": "none",
}

// warnOfFlags names the flags and variables that will have no effect, or another than they seem to.
func warnOfFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.Visit(func(f *pflag.Flag) {
		v, single := f.Value.(*singleValue)
		if !single {
			return
		}
		if len(slices.Compact(slices.Clone(v.given))) > 1 {
			warn(cmd, "--%s is given %d times; only the last counts", f.Name, len(v.given))
		}
		last := v.given[len(v.given)-1]
		other := flags.Lookup(overriddenBy[f.Name])
		d, err := parse.Duration(last)
		zeroIsForever := f.Name == "ttl" && cmd.Name() == "acquire"
		switch {
		case other != nil && other.Value.String() != other.DefValue:
			warn(cmd, "--%s is ignored, because --%s is set", f.Name, other.Name)
		case last == "" && v.Type() == "string":
			warn(cmd, "--%s is empty", f.Name)
		case d < 0 && v.Type() == "duration":
			warn(cmd, "--%s is negative", f.Name)
		case err == nil && d == 0 && slices.Contains(zeroIsDefault, f.Name) && !zeroIsForever:
			warn(cmd, "--%s 0 does not mean none or unlimited; leave it out for the default", f.Name)
		}
	})
	if code, _ := flags.GetInt("busy-code"); code != code&0xff {
		warn(cmd, "exit codes are 0 to 255: --busy-code %d is %d", code, code&0xff)
	}
	patterns, _ := flags.GetStringSlice("semaphores")
	for _, pattern := range patterns {
		if text := lint.Pattern(pattern); text != "" {
			warn(cmd, "--semaphores: %s", text)
		}
	}
	if err := checkEnvironment(cmd.Root()); err != nil && flags.Lookup("url") != nil {
		warn(cmd, "%v", err)
	}
}

// warnOfRequest does the same for the attributes and the NAME[=PERMITS] of a request.
func warnOfRequest(cmd *cobra.Command, args []string) {
	attributes, _ := cmd.Flags().GetStringArray("attr")
	for i, pair := range attributes {
		key, value, _ := strings.Cut(pair, "=")
		hasSpaces := key != strings.TrimSpace(key) || value != strings.TrimSpace(value)
		looksLikeList := strings.Contains(value, ",") && strings.Contains(value, "=")
		switch {
		case hasKey(attributes[:i], key):
			warn(cmd, "--attr %s is given twice; only the last counts", key)
		case hasSpaces, looksLikeList:
			warn(cmd, "--attr sets the one attribute %q to %q", key, value)
		}
	}
	takesNoPattern := slices.Contains([]string{"ls", "watch", "history", "events"}, cmd.Name())
	if takesNoPattern && strings.Contains(strings.Join(args, ""), "*") {
		warn(cmd, "the * in %s stands for itself; permitd ls lists names by their beginning", args[0])
	}
	if !strings.Contains(cmd.Use, "NAME[=PERMITS]") {
		return
	}
	if dash := cmd.ArgsLenAtDash(); dash >= 0 {
		args = args[:dash]
	}
	for i, arg := range args {
		name, permits, _ := strings.Cut(arg, "=")
		_, numberErr := strconv.Atoi(arg)
		wait, _ := cmd.Flags().GetDuration("wait")
		switch {
		case hasKey(args[:i], name):
			warn(cmd, "%s is named twice, and its permits do not add up; write %[1]s=2", name)
		case i > 0 && numberErr == nil:
			warn(cmd, "%s is taken for a semaphore's name; for so many permits write %s=%[1]s", arg, args[i-1])
		case name != strings.TrimSpace(name), strings.ContainsAny(name, "*,"):
			warn(cmd, "%q is the literal name of one semaphore", name)
		case permits == "all_free" && wait > 0 && cmd.Flags().Changed("wait"):
			warn(cmd, "--wait is ignored: all_free does not wait")
		}
	}
}

func hasKey(pairs []string, key string) bool {
	return slices.ContainsFunc(pairs, func(pair string) bool { return strings.HasPrefix(pair+"=", key+"=") })
}

// tokenWarnings returns what is doubtful in a valid file of tokens.
func tokenWarnings(file []byte) (warnings []string) {
	var entries []struct {
		Semaphores  []string `yaml:"semaphores"`
		PriorityMax *int     `yaml:"priority_max"`
	}
	// The error is about the fields that entries lacks.
	lines, _ := parse.YAML(file, &entries)
	for i, e := range entries {
		at := strconv.Itoa(i)
		for _, pattern := range e.Semaphores {
			if text := lint.Pattern(pattern); text != "" {
				warnings = append(warnings, fmt.Sprintf("line %d: %s", lines.Of(at, "semaphores"), text))
			}
		}
		if e.PriorityMax == nil && lines.Has(at, "priority_max") {
			warnings = append(warnings, fmt.Sprintf("line %d: priority_max is empty, which allows every priority",
				lines.Of(at, "priority_max")))
		}
	}
	return warnings
}
