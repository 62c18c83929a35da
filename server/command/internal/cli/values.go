package cli

import (
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/server/internal/parse"
)

// UseParsers makes the flags of cmd and its subcommands parse numbers, booleans and durations as permitd's files and
// API do. By itself, pflag would read 010 as the octal number 8.
func UseParsers(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		switch f.Value.Type() {
		case "int", "int64":
			f.Value = parsedValue[int64]{f.Value, parse.Int64}
		case "bool":
			f.Value = parsedValue[bool]{f.Value, parse.Bool}
		case "duration":
			f.Value = parsedValue[time.Duration]{f.Value, parse.Duration}
			if f.DefValue == "0s" {
				// The help omits a default of "0", but would print "0s".
				f.DefValue = "0"
			}
		}
		// A flag that takes only one value records its uses, so that WarnOfFlags can warn of a repetition.
		switch f.Value.(type) {
		case pflag.SliceValue, repeatableValue:
		default:
			f.Value = &singleValue{Value: f.Value}
		}
	})
	for _, sub := range cmd.Commands() {
		UseParsers(sub)
	}
}

// parsedValue wraps a flag's value. Set parses the text, and passes the result on in a form that pflag reads correctly.
type parsedValue[T any] struct {
	pflag.Value
	parse func(string) (T, error)
}

func (v parsedValue[T]) Set(text string) error {
	value, err := v.parse(text)
	if err != nil {
		return err
	}
	return v.Value.Set(fmt.Sprint(value))
}

// CheckUTF8 refuses arguments and flags for a server that are not valid UTF-8. JSON replaces invalid bytes, so
// different names would become the same. Names of files and a command to run may be any bytes.
func CheckUTF8(cmd *cobra.Command, args []string) error {
	// Only commands that call a server have --url.
	if cmd.Flags().Lookup("url") == nil {
		return nil
	}
	if dash := cmd.ArgsLenAtDash(); dash >= 0 && cmd.Name() == "run" {
		args = args[:dash]
	}
	var texts []string
	if !strings.Contains(cmd.Use, "FILE") {
		texts = append(texts, args...)
	}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		// Secrets are not checked, because the error quotes the value.
		maybeSecret := f.Name == "token" || f.Name == "url" || f.Name == "headers"
		if !maybeSecret && f.Name != "ca" && !strings.HasSuffix(f.Name, "-file") {
			texts = append(texts, f.Value.String())
		}
	})
	for _, text := range texts {
		if !utf8.ValidString(text) {
			return fmt.Errorf("%q is not UTF-8: check the encoding of your terminal or script", text)
		}
	}
	return nil
}

// CheckNotEmpty refuses an empty argument where the usage line requires a name, a pattern or an id. The server would
// only find fault with the request's path.
func CheckNotEmpty(cmd *cobra.Command, args []string) error {
	placeholders := strings.Fields(cmd.Use)[1:]
	for i, arg := range args[:min(len(args), len(placeholders))] {
		what, _, _ := strings.Cut(placeholders[i], "|")
		if arg == "" && (what == "NAME" || what == "PATTERN" || what == "ID") {
			return fmt.Errorf("%s is empty; if it comes from a variable or another command, check that", what)
		}
	}
	return nil
}

// CheckDurations refuses a negative --ttl, which would mean a lease or a token that never expires, and a negative
// --every. Scripts compute such values from a deadline that has passed. Where 0 then does what they mean, as for
// --wait and --backoff, WarnOfFlags only warns.
func CheckDurations(cmd *cobra.Command) error {
	for _, name := range []string{"ttl", "every"} {
		if d, err := cmd.Flags().GetDuration(name); err == nil && d < 0 {
			return fmt.Errorf("--%s must not be negative; got %s", name, parse.FormatDuration(d))
		}
	}
	return nil
}

// FuncFlag is like flags.Func, but refuses invalid UTF-8. CheckUTF8 cannot see the values of such flags.
func FuncFlag(flags *pflag.FlagSet, name, usage string, set func(string) error) {
	flags.Func(name, usage, func(text string) error {
		if !utf8.ValidString(text) {
			return errors.New("not UTF-8: check the encoding of your terminal or script")
		}
		return set(text)
	})
}

// repeatableValue marks the value of a flag of which every use counts.
type repeatableValue struct{ pflag.Value }

// RepeatableFlag is FuncFlag for a flag that may be given several times.
func RepeatableFlag(flags *pflag.FlagSet, name, usage string, add func(string) error) {
	FuncFlag(flags, name, usage, add)
	flag := flags.Lookup(name)
	flag.Value = repeatableValue{flag.Value}
}
