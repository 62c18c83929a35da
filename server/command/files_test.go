package command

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

	"github.com/permitd/permitd/policies"
)

// This test is not parallel, because it counts the allocations of the whole process.
func TestNoCommandReadsAHugeFileBeforeItRefusesIt(t *testing.T) {
	dir := t.TempDir()
	huge := filepath.Join(dir, "huge.wasm")
	definitions := filepath.Join(dir, "permitd.yaml")
	err := errors.Join(os.WriteFile(huge, nil, 0o600), os.Truncate(huge, 1<<30+1), os.WriteFile(definitions, []byte("policies: {p: {file: huge.wasm}}"), 0o600))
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
		line, says string
		code       int
	}{
		{"policy check HUGE", "more than 8 MiB", exitData},
		{"policy eval HUGE", "more than 8 MiB", exitData},
		{"policy put p HUGE --url URL", "more than 8 MiB", exitUsage},
		{"policy test builtin:size HUGE", "too large", exitUsage},
		{"policy eval builtin:size --config-file HUGE", "16 KiB", exitUsage},
		{"policy bind db p --config-file HUGE --url URL", "16 KiB", exitUsage},
		{"import HUGE --url URL", "too large", exitUsage},
		{"import DEFINITIONS --url URL", "more than 8 MiB", exitData},
		{"ls --token-file HUGE --url URL", "too large", exitConfiguration},
		{"ls --ca HUGE --url URL", "too large", exitConfiguration},
		{server + "--tokens HUGE", "more than 4 MiB", exitConfiguration},
		{server + "--declare HUGE", "too large", exitConfiguration},
		{server + "--declare DEFINITIONS", "more than 8 MiB", exitConfiguration},
		{server + "--tls-cert HUGE --tls-key HUGE", "too large", exitConfiguration},
		{"import BINARY --url URL", "disk.img: invalid text", exitData},
		{"policy test builtin:size BINARY", "disk.img: invalid text", exitData},
		{"policy test BINARY -", "more than 8 MiB", exitData},
		{server + "--declare BINARY", "disk.img: invalid text", exitConfiguration},
		{server + "--tls-cert DEFINITIONS --tls-key BINARY", "more than 16 MiB", exitConfiguration},
		{"serve --listen 127.0.0.1:0" + redis + "--redis-ca BINARY", "more than 16 MiB", exitConfiguration},
		{"serve --listen 127.0.0.1:0" + redis + "--redis-cert BINARY --redis-key DEFINITIONS", "more than 16 MiB", exitConfiguration},
		{"serve --listen 127.0.0.1:0" + redis + "--redis-cert DEFINITIONS --redis-key BINARY", "more than 16 MiB", exitConfiguration},
		{"restore --yes" + redis + "--redis-ca BINARY", "more than 16 MiB", exitConfiguration},
		{"restore BINARY --data DIR", "is not a backup", exitConfiguration},
		{"backup BINARY --url URL", "is not a backup", exitConfiguration},
		{"restore HUGE --data DIR", "is not a backup", exitConfiguration},
		{"backup HUGE --url URL", "is not a backup", exitConfiguration},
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
		if allocated := after.TotalAlloc - before.TotalAlloc; r.code != c.code || !strings.Contains(r.stderr, c.says) || allocated > 100<<20 {
			t.Errorf("%s: got %+v with %d bytes allocated, want exit code %d and %q with at most 100 MiB",
				c.line, r, allocated, c.code, c.says)
		}
	}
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
	for size, says := range map[int]string{policies.ModuleMax: "header: the module has 7878", policies.ModuleMax + 1: "standard input: too large"} {
		if r := permitd(t, strings.Repeat("x", size), "policy", "check", "-"); r.code != exitData || !strings.Contains(r.stderr, says) {
			t.Errorf("policy check of %d bytes: got %+v, want exit code %d and %q", size, r, exitData, says)
		}
	}
}

func TestACommentInJSONDoesNotBecomeASlot(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	for slots, want := range map[string]int{`"a/*", "*/b"`: 0, "\"a\",\n // \"b\",\n \"c\"": exitData} {
		r := permitd(t, `{"templates": {"deploy/*": {"slots": [`+slots+`]}}}`, "import", "-", "--url", url)
		if r.code != want || strings.Contains(r.stderr, "remove the comments") != (want != 0) {
			t.Errorf("%q: got the exit code %d and %q, want %d", slots, r.code, r.stderr, want)
		}
	}
}
