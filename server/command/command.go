// Package command is permitd's command line. Each command is in a file with its name: permitd ps in ps.go, permitd
// resume in pause_resume.go. Large commands have further files, such as policy_bind.go and serve_log.go; policy test is
// in policy_cases.go. The other files have what commands share.
package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/server/internal/callopt"
	"github.com/permitd/permitd/server/internal/parse"
)

// Version is the release that this tree is, or is becoming. The build of a release sets it.
var Version = "0.9.0"

func init() { cobra.EnableCommandSorting = false } // the help has the most useful first

// Run runs permitd with these arguments and returns the exit code. A server stops when ctx ends.
func Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	root := newRoot()
	root.SetArgs(withNegativeLimit(args))
	root.SetIn(stdin)
	root.SetOut(stdout)
	root.SetErr(stderr)
	useParsers(root)
	completeFlags(root)
	root.SetHelpFunc(printHelp)
	root.InitDefaultCompletionCmd()
	for _, cmd := range root.Commands() {
		if !cmd.Runnable() { // or cobra shows the help of a group for an unknown subcommand, too, and ends well
			cmd.Args = cobra.NoArgs
			cmd.DisableFlagsInUseLine = true
			cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
		}
	}
	cmd, err := root.ExecuteContextC(callopt.WithStrict(ctx))
	if queue, ok := cmd.ErrOrStderr().(*logQueue); ok {
		stderr = queue
		defer queue.flush()
	}
	if err == nil {
		return 0
	}
	if text := errorText(cmd, args, err); text != "" {
		for line := range strings.SplitSeq(text, "\n") {
			printWrapped(stderr, "permitd: "+parse.Printable(line))
		}
	}
	return exitCode(err)
}

// withNegativeLimit moves the -1 of "resize exports -1" behind --, or it would be taken for a flag.
func withNegativeLimit(args []string) []string {
	at := slices.IndexFunc(args, func(arg string) bool {
		n, err := strconv.Atoi(arg)
		return err == nil && n < 0
	})
	if at < 0 || args[0] != "resize" || slices.Contains(args, "--") {
		return args
	}
	return append(slices.Delete(slices.Clone(args), at, at+1), "--", args[at])
}

// newRoot is permitd without a subcommand, which serves.
func newRoot() *cobra.Command {
	root := newServe()
	root.Use = "permitd"
	root.Short = "Limit how many programs, on any number of machines, do something at the same time"
	root.Long = root.Short + ".\n\nWithout a command it serves, as permitd serve does; permitd serve --help lists the server's flags."
	root.Example = "  permitd serve\n  permitd run exports --limit 5 -- ./export.sh\n  permitd create api --rate 10/s"
	if runtime.GOOS == "windows" { // which has no permitd run
		root.Example = "  permitd serve\n  permitd acquire exports --limit 5\n  permitd create api --rate 10/s"
	}
	root.Flags().VisitAll(func(f *pflag.Flag) { f.Hidden = true })
	root.SilenceUsage = true
	root.SilenceErrors = true
	root.PersistentPreRunE = func(cmd *cobra.Command, args []string) error {
		if err := errors.Join(readEnvironment(cmd.Flags()), checkText(cmd, args)); err != nil {
			return err
		}
		warnOfFlags(cmd)
		warnOfRequest(cmd, args)
		return nil
	}
	for _, g := range []struct {
		title    string
		commands []*cobra.Command
	}{
		{"Take permits:", []*cobra.Command{newRun(), newProxy(), newAcquire(), newRenew(), newRelease(), newConsume()}},
		{"Inspect:", []*cobra.Command{newLs(), newGet(), newWatch(), newPs(), newLine(), newBalances(), newWhy(), newHistory(), newEvents()}},
		{"Manage:", []*cobra.Command{newCreate(), newResize(), newEdit(), newPause(), newResume(), newRefill(), newDelete(), newRevoke(), newBreak(), newTemplate(), newExport(), newImport(), newPolicy()}},
		{"Server and cluster:", []*cobra.Command{newServe(), newNodes(), newToken(), newHealth(), newUpgrade(), newMove(), newBackup(), newRestore()}},
	} {
		root.AddGroup(&cobra.Group{ID: g.title, Title: g.title})
		for _, cmd := range g.commands {
			cmd.GroupID = g.title
			root.AddCommand(cmd)
		}
	}
	root.AddCommand(newVersion())
	addDeprecated(root)
	return root
}

// Exit codes, as in sysexits.h where that has one.
const (
	exitUsage         = 64 // the request is wrong
	exitData          = 65 // a file's content is
	exitUnavailable   = 69 // no server, or no quorum
	exitInternal      = 70
	exitNoPermit      = 75 // in time; trying again may help
	exitForbidden     = 77 // unauthenticated, forbidden, or denied by a policy
	exitConfiguration = 78 // trying again will not help
	exitLost          = 79 // the lease has ended
	exitCannotRun     = 126
	exitNotFound      = 127
)

// exitError is an error that says how the process ends.
type exitError struct {
	code int
	err  error // nil: there is nothing to say
}

func (e *exitError) Error() string {
	if e.err == nil {
		return ""
	}
	return e.err.Error()
}

func (e *exitError) Unwrap() error { return e.err }

// exitCode is that of an error. One without a code was found by cobra: a mistake in the command line.
func exitCode(err error) int {
	if e, ok := errors.AsType[*exitError](err); ok {
		return e.code
	}
	return exitUsage
}

// misconfigured is an error that trying again will not cure.
func misconfigured(format string, args ...any) error {
	return &exitError{exitConfiguration, fmt.Errorf(format, args...)}
}

// twins gives all flags so far a twin in the environment: PERMITD_TLS_CERT for --tls-cert.
func twins(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) {
		name := "PERMITD_" + strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_"))
		f.Annotations = map[string][]string{"environment": {name}}
		f.Usage += " ($" + name + ")"
	})
}

// unknownVariable finds a variable that looks like permitd's and is not: a mistyped PERMITD_REDIS would have a server
// keep permits of its own.
func unknownVariable(root *cobra.Command) error {
	var known []string
	for _, cmd := range append(root.Commands(), root) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) { known = append(known, f.Annotations["environment"]...) })
	}
	for _, pair := range os.Environ() {
		name, _, _ := strings.Cut(pair, "=")
		if strings.HasPrefix(name, "PERMITD_") && !slices.Contains(known, name) && !ofKubernetes.MatchString(name) && !jobVariable.MatchString(pair) {
			return misconfigured("unknown variable %s: unset it, or see --help for the name that you meant", name)
		}
	}
	return nil
}

// jobVariable matches the NAME=value pairs that permitd run gives to its command.
var jobVariable = regexp.MustCompile(`^PERMITD_(FENCE|HOLDER|LEASE_IDS|REPORT|(SEMAPHORE|SLOTS?|SLOT_NAMES?)(_\d+)?)=`)

// ofKubernetes matches what a pod is told of a service that is called permitd, too.
var ofKubernetes = regexp.MustCompile(`_(SERVICE_HOST|(SERVICE_)?PORT(_.*)?)$`)

// readEnvironment sets the flags that were not given from their twins.
func readEnvironment(flags *pflag.FlagSet) (err error) {
	flags.VisitAll(func(f *pflag.Flag) {
		twin := f.Annotations["environment"]
		if twin == nil || f.Changed || err != nil {
			return
		}
		if value := os.Getenv(twin[0]); value != "" {
			if wrong := flags.Set(f.Name, value); wrong != nil {
				err = fmt.Errorf("%s: %w", twin[0], wrong)
			}
		}
	})
	return err
}
