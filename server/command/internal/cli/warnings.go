package cli

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/engine/shellword"
	"github.com/permitd/permitd/server/internal/lint"
	"github.com/permitd/permitd/server/internal/parse"
)

// Warn prints a warning about input that is accepted, but probably not what was meant.
func Warn(cmd *cobra.Command, format string, args ...any) {
	out := cmd.ErrOrStderr()
	label := "permitd: warning:"
	// The redirected stderr of "token new USER" must hold only the token. So the warning goes to stdout, as a comment
	// in the YAML there.
	if cmd.CommandPath() == "permitd token new" && cmd.Flags().NArg() > 0 && !IsTerminal(out) {
		out = cmd.OutOrStdout()
		label = "# warning:"
	}
	if quiet, _ := cmd.Flags().GetBool("quiet"); !quiet {
		text := fmt.Sprintf(format, args...)
		PrintWrapped(out, label+" "+parse.Printable(text))
		RemindOfURL(cmd, text)
	}
}

// WarnerOf returns a function that calls [Warn] with a finished text.
func WarnerOf(cmd *cobra.Command) func(string) {
	return func(text string) { Warn(cmd, "%s", text) }
}

// WarningLog returns a logger for a client that passes the server's warnings to warn. It drops all other records,
// because the commands print their own messages about a wait.
func WarningLog(warn func(string)) *slog.Logger {
	return slog.New(warningHandler{slog.DiscardHandler, warn, new(sync.Mutex)})
}

type warningHandler struct {
	slog.Handler
	warn func(string)
	// mu lets concurrent requests call warn one at a time.
	mu *sync.Mutex
}

func (warningHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h warningHandler) Handle(_ context.Context, r slog.Record) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	for a := range r.Attrs {
		if a.Key == "warning" {
			h.warn(a.Value.String())
		}
	}
	return nil
}

// singleValue wraps the value of a flag of which only the last use counts. It records the text of every use.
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

// overriddenBy maps a flag to the flag that makes it ineffective. "none" is the flag --none of the policy commands.
var overriddenBy = map[string]string{
	"token":       "token-file",
	"version":     "none",
	"on-fault":    "none",
	"timeout":     "none",
	"isolation":   "none",
	"config":      "none",
	"config-file": "none",
}

// WarnOfFlags warns of flags and environment variables that have no effect, or probably not the intended effect.
func WarnOfFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.Visit(func(f *pflag.Flag) {
		v, single := f.Value.(*singleValue)
		if !single {
			return
		}
		valuesDiffer := len(slices.Compact(slices.Clone(v.given))) > 1
		if f.Name == "rate" {
			warnOfReplacedRates(cmd, v)
		} else if valuesDiffer {
			Warn(cmd, "--%s is given %d times; only the last counts", f.Name, len(v.given))
		}
		last := v.given[len(v.given)-1]
		overriding := flags.Lookup(overriddenBy[f.Name])
		d, err := parse.Duration(last)
		zeroIsForever := f.Name == "ttl" && cmd.Name() == "acquire"
		switch {
		case overriding != nil && overriding.Value.String() != overriding.DefValue:
			Warn(cmd, "--%s is ignored, because --%s is set", f.Name, overriding.Name)
		case last == "" && v.Type() == "string":
			Warn(cmd, "--%s is empty", f.Name)
		case d < 0 && v.Type() == "duration":
			Warn(cmd, "--%s is negative", f.Name)
		case err == nil && d == 0 && slices.Contains(zeroIsDefault, f.Name) && !zeroIsForever:
			Warn(cmd, "--%s 0 does not mean none or unlimited; leave it out for the default", f.Name)
		}
	})
	patterns, _ := flags.GetStringSlice("semaphores")
	for _, pattern := range patterns {
		if text := lint.Pattern(pattern); text != "" {
			Warn(cmd, "--semaphores: %s", text)
		}
	}
	if err := CheckEnvironment(cmd.Root()); err != nil && flags.Lookup("url") != nil {
		Warn(cmd, "%v", err)
	}
}

// warnOfReplacedRates names each rate that a later --rate has replaced.
func warnOfReplacedRates(cmd *cobra.Command, flag *singleValue) {
	inForce := parse.RateItems(flag.String())
	for _, text := range flag.given {
		for _, rate := range parse.RateItems(text) {
			if parse.PeriodOf(rate) > 0 && !slices.Contains(inForce, rate) {
				Warn(cmd, "--rate %s is ignored: only the last rate of each period counts", shellword.Quote(rate))
			}
		}
	}
}

// WarnOfRequest warns of likely mistakes in --attr, and of a wildcard in a prefix.
func WarnOfRequest(cmd *cobra.Command, args []string) {
	attributes, _ := cmd.Flags().GetStringArray("attr")
	for i, pair := range attributes {
		key, value, _ := strings.Cut(pair, "=")
		hasSpaces := key != strings.TrimSpace(key) || value != strings.TrimSpace(value)
		looksLikeList := strings.Contains(value, ",") && strings.Contains(value, "=")
		switch {
		case HasKey(attributes[:i], key):
			Warn(cmd, "--attr %s is given twice; only the last counts", key)
		case hasSpaces, looksLikeList:
			Warn(cmd, "--attr sets the one attribute %q to %q", key, value)
		}
	}
	takesNoPattern := slices.Contains([]string{"ls", "watch", "history", "events"}, cmd.Name())
	if takesNoPattern && strings.Contains(strings.Join(args, ""), "*") {
		Warn(cmd, "the * in %s is not a wildcard; permitd ls lists names by prefix", args[0])
	}
}

// HasKey reports whether a list of KEY or KEY=VALUE has the key.
func HasKey(pairs []string, key string) bool {
	return slices.ContainsFunc(pairs, func(pair string) bool { return strings.HasPrefix(pair+"=", key+"=") })
}

// PermissionWarning returns a warning if everyone on this machine can read a secret file, and otherwise "".
func PermissionWarning(path string) string {
	if info, err := os.Stat(path); err != nil || info.Mode()&0o004 == 0 || runtime.GOOS == "windows" {
		return ""
	}
	return fmt.Sprintf("everyone on this machine can read %s: chmod o-r %s", path, shellword.Quote(path))
}
