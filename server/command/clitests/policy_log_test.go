package clitests

import (
	"regexp"
	"slices"
	"testing"
)

// semaphoreOfEntry finds the semaphore in the first line of an entry of policy log.
var semaphoreOfEntry = regexp.MustCompile(`(?m)^#\d+ \S+ (\S+) lease=`)

// A name may have a star, as star* has. Such a name selects only its own entries.
func TestPolicyLogTakesThePatternOfATemplate(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "template put * 5")
	mustRun(t, "policy", "bind", "*", "builtin:size", "--config", "bytes 9", "--timeout", "500ms", "--url", url)
	mustRunAll(t, url, "acquire uploads/a", "acquire uploads/b", "acquire db", "acquire star*", "acquire stars")

	for flags, want := range map[string][]string{
		"--semaphore uploads/*":          {"uploads/a", "uploads/b"},
		"--semaphore uploads/* --last 1": {"uploads/b"},
		"--semaphore uploads/* --faults": nil,
		"--semaphore uploads/a":          {"uploads/a"},
		"--semaphore uploads/":           nil,
		"--semaphore downloads/*":        nil,
		"--semaphore star*":              {"star*"},
	} {
		r := runLine(t, url, "policy log builtin:size "+flags)

		var got []string
		for _, match := range semaphoreOfEntry.FindAllStringSubmatch(r.out, -1) {
			got = append(got, match[1])
		}
		if r.code != 0 || !slices.Equal(got, want) || (r.stderr == "") != (want != nil) {
			t.Errorf("%s: got %+v, want the entries of %q, and a note only if there are none", flags, r, want)
		}
	}
}
