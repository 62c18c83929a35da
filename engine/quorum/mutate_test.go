//go:build mutate

package quorum_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// rule is a line with a condition that a comment calls a rule of the protocol.
var rule = regexp.MustCompile(`(?m)^(\s*)(if|case) (.+?)( \{|:) // rule: (.+)$`)

// planted are bugs that are no missing rule: a piece of the source, and what replaces it.
var planted = []struct{ name, file, right, wrong string }{
	{"the last voter's TTL replaces a longer one", "internal/election/plan.go", "longest = max(longest, n.Longest)", "longest = n.Longest"},
	{"a cold start waits only if a quorum may be foreign", "internal/election/campaign.go", "s.count(s.MayBeForeign) == 0", "s.count(s.MayBeForeign) < s.quorum()"},
	{"the pause ignores reports", "internal/election/plan.go", "longest = max(longest, n.Report.Longest)", ""},
	{"a report is forgotten with its node", "election.go", ".merge(l.confirmed.Report)", ""},
	{"a former leader does not wait for reports", "election.go", "!before.Alone() {", "!before.Alone() && !before.HoldsNewest() {"},
	{"a damaged node passes for a part of the history", "election.go", "inHistory && l.damage == nil", "inHistory"},
	{"any newer batch shortens the longest TTL", "report.go", " && !r.snapshot().Cold()", ""},
	{"a state whose term looks old is not seen", "report.go", "newer || record.Remembers", "newer"},
	{"a first start that no node took is reported", "report.go", "Seen: r.sawState", "Seen: true"},
	{
		"a longer history beats a later term", "internal/election/snapshot.go",
		"cmp.Compare(b.Term, other.Term), cmp.Compare(b.Number, other.Number)", "cmp.Compare(b.Number, other.Number), cmp.Compare(b.Term, other.Term)",
	},
	{"a reload acknowledges batches that it did not copy", "link.go", "l.damage = nil\n", "l.damage = nil\nlast = r.history.newest()\n"},
	{"a write or reload acknowledges the newest batch", "link.go", "l.acknowledged = last.Number", "l.acknowledged = l.r.history.newest().Number"},
	{"an outdated former leader trusts its secret", "loss.go", " && !plan.Outdated\n", "\n"},
	{"a loss undoes a rotation", "reign.go", "secret = recoverSecret(r.secret, r.history.state)", ""},
	{"a follower that left is forgotten at once", "skip.go", "r.notePeers(strings.Fields(r.history.state[KeyFollowers])...)", ""},
	{"a follower that left is never forgotten", "skip.go", "r.peers[id] >= r.history.tenure.committedAt-peerMemory", "r.peers[id] > 0"},
	{"the predecessor need not vouch", "reign.go", "r.notePeers(predecessor.ID)", "_ = predecessor"},
	{"the candidate does not wait for late peers", "election.go", "r.awaitPeers(ctx, p, plan)", ""},
	{"a candidate that waits for peers is silent", "skip.go", "setBusy(p)", ""},
	{"a pause keeps the tenure", "election.go", "if plan.SkipsPause {", "if r.history.tenure = tenure; plan.SkipsPause {"},
	{"a skip ends the tenure", "election.go", "r.history.tenure = tenure", ""},
	{"a foreign batch among those kept passes", "history.go", "return !inHistory", "return !inHistory && false"},
	{"a foreign batch before those kept passes", "history.go", "last.Term >= h.tenure.since && !isOwn", "false"},
	{"a leader does not note its commits", "reign.go", "t.r.noteCommit(t.vote, t.r.history.longest())", ""},
	{"a follower does not note commits", "loss.go", "r.noteCommit(record.Promised, record.Longest)", ""},
	{"a witness names no rival", "report.go", "report.RivalTerm = election", "_ = election"},
	{"a late pause stays owed", "skip.go", "paid[i].Paid = paid[i].Owed", "_ = i"},
	{"a fresh replica keeps to itself what is given up", "report.go", "report.Seen || record.Report.Seen", "report.Seen"},
}

// TestMutants takes each rule out of the source, or plants a bug, and sees a test fail.
func TestMutants(t *testing.T) {
	shell, _ := filepath.Glob("*.go") // The patterns are valid.
	decisions, _ := filepath.Glob("internal/election/*.go")
	rules := 0
	for _, file := range append(shell, decisions...) {
		source := read(t, file)
		for _, at := range rule.FindAllStringSubmatchIndex(source, -1) {
			rules++
			part := func(i int) string { return source[at[2*i]:at[2*i+1]] }
			mutant := source[:at[0]] + part(1) + part(2) + " false && (" + part(3) + ")" + part(4) + source[at[1]:]
			t.Run(part(5), func(t *testing.T) { mustFail(t, file, mutant) })
		}
	}
	if rules < 15 {
		t.Errorf("only %d rules found in the source, want at least 15", rules)
	}
	for _, bug := range planted {
		t.Run(bug.name, func(t *testing.T) {
			source := read(t, bug.file)
			if n := strings.Count(source, bug.right); n != 1 {
				t.Fatalf("%s has %q %d times, want once", bug.file, bug.right, n)
			}
			mustFail(t, bug.file, strings.Replace(source, bug.right, bug.wrong, 1))
		})
	}
}

func read(t *testing.T, file string) string {
	t.Helper()
	source, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(source)
}

// mustFail expects a test to fail with another text of a file. The quick tests of the file's own package go first.
func mustFail(t *testing.T, file, mutant string) {
	t.Helper()
	for _, packages := range []string{"./" + filepath.Dir(file), "./..."} {
		output, err := test(t, packages, file, mutant)
		if err == nil {
			continue
		}
		failed := regexp.MustCompile(`(?m)^--- FAIL: \w+`).FindAllString(output, -1)
		if len(failed) == 0 {
			t.Fatalf("%s: want a failing test, but go test failed without one:\n%s", file, output)
		}
		t.Log(strings.Join(failed, "\n"))
		return
	}
	t.Fatalf("%s: no test notices this mutant", file)
}

// test runs the tests with another text of a file. The simulation is left out: each rule has a schedule of its own.
func test(t *testing.T, packages, file, text string) (output string, err error) {
	t.Helper()
	path, err := filepath.Abs(file)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	overlay, err := json.Marshal(map[string]any{"Replace": map[string]string{path: filepath.Join(dir, "mutant.go")}})
	if err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{"mutant.go": text, "overlay.json": string(overlay)} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	out, err := testenv.Command("go", "test", "-vet=off", "-failfast", "-timeout=1m", "-skip=Simulation",
		"-overlay="+filepath.Join(dir, "overlay.json"), packages).CombinedOutput()
	return string(out), err
}
