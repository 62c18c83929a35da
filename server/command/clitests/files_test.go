package clitests

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// Every argument and flag that takes a file gets a wrong one by mistake. In the command lines, HUGE is a sparse file of
// over 1 GiB, BINARY one of 900 MiB that is not text, and DEFINITIONS a small file that names HUGE as a policy.
// This test is not parallel, because it counts the allocations of the whole process.
func TestNoCommandReadsAHugeFileBeforeItRefusesIt(t *testing.T) {
	testenv.Long(t)
	dir := t.TempDir()
	huge := filepath.Join(dir, "huge.wasm")
	definitions := filepath.Join(dir, "permitd.yaml")
	err := errors.Join(os.WriteFile(huge, nil, 0o600), os.Truncate(huge, 1<<30+1),
		os.WriteFile(definitions, []byte("policies: {p: {file: huge.wasm}}"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	binary := filepath.Join(dir, "disk.img") // It is within the limit of a document.
	if err := errors.Join(os.WriteFile(binary, []byte("\x7fELF"), 0o600), os.Truncate(binary, 900<<20)); err != nil {
		t.Fatal(err)
	}
	url := serve(t, "--data", inMemory)
	words := strings.NewReplacer("HUGE", huge, "BINARY", binary, "DEFINITIONS", definitions, "DIR", dir, "URL", url)
	const server = "serve --listen 127.0.0.1:0 --data DIR "
	const redis = " --redis rediss://127.0.0.1:0 "
	tested := map[string]bool{}
	for _, c := range []struct {
		line, wantText string
		code           int
	}{
		{"policy check HUGE", "more than 8 MiB", cli.ExitData},
		{"policy eval HUGE", "more than 8 MiB", cli.ExitData},
		{"policy put p HUGE --url URL", "more than 8 MiB", cli.ExitUsage},
		{"policy test builtin:size HUGE", "too large", cli.ExitUsage},
		{"policy eval builtin:size --config-file HUGE", "16 KiB", cli.ExitUsage},
		{"policy bind db p --config-file HUGE --url URL", "16 KiB", cli.ExitUsage},
		{"import HUGE --url URL", "too large", cli.ExitUsage},
		{"import DEFINITIONS --url URL", "more than 8 MiB", cli.ExitData},
		{"ls --token-file HUGE --url URL", "too large", cli.ExitConfiguration},
		{"ls --ca HUGE --url URL", "too large", cli.ExitConfiguration},
		{server + "--tokens HUGE", "more than 4 MiB", cli.ExitConfiguration},
		{server + "--declare HUGE", "too large", cli.ExitConfiguration},
		{server + "--declare DEFINITIONS", "more than 8 MiB", cli.ExitConfiguration},
		{server + "--tls-cert HUGE --tls-key HUGE", "too large", cli.ExitConfiguration},
		{"import BINARY --url URL", "disk.img: invalid text", cli.ExitData},
		{"policy test builtin:size BINARY", "disk.img: invalid text", cli.ExitData},
		{"policy test BINARY -", "more than 8 MiB", cli.ExitData},
		{server + "--declare BINARY", "disk.img: invalid text", cli.ExitConfiguration},
		{server + "--tls-cert DEFINITIONS --tls-key BINARY", "more than 16 MiB", cli.ExitConfiguration},
		{"serve --listen 127.0.0.1:0" + redis + "--redis-ca BINARY", "more than 16 MiB", cli.ExitConfiguration},
		{
			"serve --listen 127.0.0.1:0" + redis + "--redis-cert BINARY --redis-key DEFINITIONS",
			"more than 16 MiB", cli.ExitConfiguration,
		},
		{
			"serve --listen 127.0.0.1:0" + redis + "--redis-cert DEFINITIONS --redis-key BINARY",
			"more than 16 MiB", cli.ExitConfiguration,
		},
		{"restore --yes" + redis + "--redis-ca BINARY", "more than 16 MiB", cli.ExitConfiguration},
		{"restore BINARY --data DIR", "is not a backup", cli.ExitConfiguration},
		{"backup BINARY --url URL", "is not a backup", cli.ExitConfiguration},
		{"restore HUGE --data DIR", "is not a backup", cli.ExitConfiguration},
		{"backup HUGE --url URL", "is not a backup", cli.ExitConfiguration},
	} {
		args := strings.Fields(c.line)
		for i := range args {
			tested[args[i]] = true
			args[i] = words.Replace(args[i])
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		r := permitd(t, "- {expect: {weight: 1}}", args...)
		runtime.ReadMemStats(&after)
		r.expectStderr(t, c.line, c.code, c.wantText)
		if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 100<<20 {
			t.Errorf("%s: %d bytes were allocated, want at most 100 MiB", c.line, allocated)
		}
	}
	expectEveryFileInputTested(t, tested)
}

// expectEveryFileInputTested checks that tested has the name of each command and flag that takes a file.
func expectEveryFileInputTested(t *testing.T, tested map[string]bool) {
	t.Helper()
	namesFile := regexp.MustCompile(`^(PEM |YAML )?file\b`)
	for commands := []*cobra.Command{newRoot()}; len(commands) > 0; {
		cmd := commands[0]
		commands = append(commands[1:], cmd.Commands()...)
		if strings.Contains(cmd.Use, "FILE") && !tested[cmd.Name()] {
			t.Errorf("%s takes a file, and needs a row in this test", cmd.CommandPath())
		}
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if namesFile.MatchString(f.Usage) && !tested["--"+f.Name] {
				t.Errorf("%s --%s names a file, and needs a row in this test", cmd.CommandPath(), f.Name)
			}
		})
	}
}

func TestAModuleInAPipeIsReadUpToItsLimit(t *testing.T) {
	t.Parallel()
	for size, wantText := range map[int]string{
		policies.ModuleMax:     "header: got another kind of file", // The input was read.
		policies.ModuleMax + 1: "standard input: too large",
	} {
		r := permitd(t, strings.Repeat("x", size), "policy", "check", "-")
		if r.code != cli.ExitData || !strings.Contains(r.stderr, wantText) {
			t.Errorf("policy check of %d bytes: got %+v, want exit code %d and %q", size, r, cli.ExitData, wantText)
		}
	}
}

func TestACommentInJSONDoesNotBecomeASlot(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	for slots, want := range map[string]int{
		`"a/*", "*/b"`:               0,
		"\"a\",\n // \"b\",\n \"c\"": cli.ExitData,
	} {
		r := permitd(t, `{"templates": {"deploy/*": {"slots": [`+slots+`]}}}`, "import", "-", "--url", url)
		if r.code != want || strings.Contains(r.stderr, "remove the comments") != (want != 0) {
			t.Errorf("%q: got the exit code %d and %q, want %d", slots, r.code, r.stderr, want)
		}
	}
}
