package command

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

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
	url := serve(t, "--data", inMemory)
	words := strings.NewReplacer("HUGE", huge, "DEFINITIONS", definitions, "DIR", dir, "URL", url)
	const server = "serve --listen 127.0.0.1:0 --data DIR "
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
		{"restore HUGE --data DIR", "is not a backup", exitConfiguration},
		{"backup HUGE --url URL", "is not a backup", exitConfiguration},
	} {
		args := strings.Fields(c.line)
		for i := range args {
			args[i] = words.Replace(args[i])
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		r := permitd(t, "", args...)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; r.code != c.code || !strings.Contains(r.stderr, c.says) || allocated > 100<<20 {
			t.Errorf("%s allocated %d bytes: %+v", c.line, allocated, r)
		}
	}
}

func TestAModuleInAPipeIsReadUpToItsLimit(t *testing.T) {
	t.Parallel()
	for size, says := range map[int]string{policies.ModuleMax: "header: the module has 7878", policies.ModuleMax + 1: "standard input: too large"} {
		if r := permitd(t, strings.Repeat("x", size), "policy", "check", "-"); r.code != exitData || !strings.Contains(r.stderr, says) {
			t.Errorf("%d bytes: %+v", size, r)
		}
	}
}
