//go:build unix

package clitests

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/server/command/internal/cli"
)

func TestACommandLineThatWouldLimitSomethingElseIsRefused(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	for line, want := range map[string]string{
		"run gpu 2 --limit 4 -q -- true":                          "did you mean gpu=2?",
		"run db,cache --limit 1 -q -- true":                       "did you mean db cache?",
		"run db=2,gpu=1 --limit 4 -q -- true":                     "did you mean db=2 gpu=1?",
		"run gpu=2 gpu=1 --limit 4 -q -- true":                    "write gpu=3",
		"run gpu --limit 4 --release-on-disconnect false -- true": "--release-on-disconnect=false?",
		"run --release-on-disconnect false gpu --limit 4 -- true": "--release-on-disconnect=false?",
		"run gpu --limit 4 -E 256 -q -- true":                     "0 to 255",
		"run gpu --limit 4 -E -1 -q -- true":                      "0 to 255",
		"run gpu sleep 5":                                         "a command are required",
		"acquire gpu 2 --limit 4":                                 "write 2=1",
		"consume db,cache --rate 5/s":                             "did you mean db cache?",
		"proxy gpu 2 --limit 4":                                   "did you mean gpu=2?",
	} {
		command, rest, _ := strings.Cut(line, " ")
		args := append([]string{command, "--url", url}, strings.Fields(rest)...)
		permitd(t, "", args...).expectStderr(t, line, cli.ExitUsage, want)
	}
}

func TestNamesThatOnlyLookLikeMistakesCanBeTaken(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	for _, names := range []string{"a a", "b=1 b=1", "17 42", "gpu 2=1", "db,cache=1", "x true", "y false=1 --json"} {
		mustRunAll(t, url, "acquire "+names+" --limit 1 --wait 0")
	}
	mustRunAll(t, url, "consume c,d=1 --rate 5/s")
}
