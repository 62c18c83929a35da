package declare

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
)

var seeds = testenv.SeedFlags("./server/command/internal/declare", 1, 12)

// The patterns contain each other, cross each other and tie in precedence.
var (
	randomPatterns = []string{"*", "a*", "ab*", "abc*", "*c", "*bc", "a*c", "*b*", "abc"}
	randomNames    = []string{"x", "a", "ab", "abc", "abcx", "ac", "c", "bc", "b", "abxc"}
)

// randomFile returns a file in which no two definitions are equal, and whose policy p has the module n.
func randomFile(random *rand.Rand, n int64) string {
	settings := []string{
		"", "", "", "paused: true", "policy: null", "budgets: {calls: {quota: 5, per: month}}",
		fmt.Sprintf(`policy: {name: p, config: "%d", timeout: 500ms}`, n),
	}
	var text strings.Builder
	addSome := func(section string, names []string, oneIn int) {
		fmt.Fprintf(&text, "%s:\n", section)
		for _, name := range names {
			if random.IntN(oneIn) == 0 {
				fmt.Fprintf(&text, "  %q: {limit: %d, description: '%s %[1]s of file %[4]d', %s}\n",
					name, 30+random.IntN(3), section, n, settings[random.IntN(len(settings))])
			}
		}
	}
	module := base64.StdEncoding.EncodeToString(numberedModule(n, false))
	fmt.Fprintf(&text, "policies: {p: {module: !!binary %s}}\n", module)
	addSome(sectionSemaphores, randomNames, 5)
	addSome(sectionTemplates, randomPatterns, 2)
	return text.String()
}

// startRandom starts a server with a random file, on which some names are held, or are paused or resumed by name.
func startRandom(t *testing.T, seed uint64) *permitdtest.Server {
	random := rand.New(rand.NewPCG(seed, 1))
	s := permitdtest.Start(t)
	mustImport(t, s.Client, randomFile(random, 1))
	for _, name := range randomNames {
		sem, err := s.Client.Semaphore(t.Context(), name)
		switch action := random.IntN(12); {
		case action == 0 && err == nil:
			must(s.Client.Patch(t.Context(), name, map[string]any{"paused": !sem.Definition.Paused}))
		case action == 1 && err == nil && !sem.Definition.Paused:
			must(s.Client.Acquire(t.Context(), name, client.Request{}))
		case action < 4 && isNotFound(err):
			must(s.Client.Acquire(t.Context(), name, client.Request{Limit: 7}))
		}
	}
	return s
}

// effectiveDefinitions returns the definitions of randomNames without their pins. It leaves out the undefined names.
func effectiveDefinitions(t *testing.T, c *client.Client) map[string]string {
	definitions := map[string]string{}
	for _, name := range randomNames {
		s, err := c.Semaphore(t.Context(), name)
		if isNotFound(err) {
			continue
		}
		testenv.NoError(t, err)
		if s.Definition.Policy != nil {
			s.Definition.Policy.Version = ""
		}
		definitions[name] = string(must(json.Marshal(s.Definition)))
	}
	return definitions
}

// interceptWrites returns a client that passes each change to intercept, which may send it by calling send. If
// intercept returns false, the client gets an error in place of the answer.
func interceptWrites(
	t *testing.T, s *permitdtest.Server, intercept func(r *http.Request, send func()) bool,
) *client.Client {
	return clientThrough(t, s, func(r *http.Request) (answer *http.Response, err error) {
		onlyChecks := r.URL.Query().Has("dry_run") || r.Header.Get("If-Match") == fmt.Sprintf(`"%d"`, int64(impossibleRev))
		if r.Method == http.MethodGet || onlyChecks {
			return http.DefaultTransport.RoundTrip(r)
		}
		if intercept(r, func() { answer, err = http.DefaultTransport.RoundTrip(r) }) {
			return answer, err
		}
		if answer != nil {
			testenv.NoError(t, answer.Body.Close())
		}
		return respond(http.StatusInternalServerError, `{"status":500,"kind":"internal","detail":"no luck"}`)
	})
}

// Two equal servers import the same file. The first is undisturbed, and so shows what the new definitions are. At the
// second, writes fail before or after they are applied, and the import is then repeated. An interrupted import needs no
// case of its own, because it leaves the state after one of its writes.
func TestEachNameHasItsOldOrItsNewDefinitionAfterEachWrite(t *testing.T) {
	t.Parallel()
	seeds.Run(t, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 2))
		file := randomFile(random, 2)
		im := Importer{Prune: random.IntN(3) > 0, Lower: random.IntN(2) == 0}
		if random.IntN(4) == 0 {
			im.Prefix = "a"
		}
		var writes []string
		var states []map[string]string
		importWithFaults := func(s *permitdtest.Server, faultRate float64) map[string]string {
			// Writes are concurrent, so each path draws its faults from a generator of its own.
			generators := map[string]*rand.Rand{}
			runImport(t, interceptWrites(t, s, func(r *http.Request, send func()) bool {
				if generators[r.URL.Path] == nil {
					generators[r.URL.Path] = rand.New(rand.NewPCG(seed, xxhash.Sum64String(r.URL.Path)))
				}
				random := generators[r.URL.Path]
				fails := random.Float64() < faultRate
				if !fails || random.IntN(3) == 0 {
					send()
				}
				writes = append(writes, fmt.Sprintf("%s %s (fails: %t)", r.Method, r.URL.Path, fails))
				states = append(states, effectiveDefinitions(t, s.Client))
				return !fails
			}), im, fileOf(file))
			return effectiveDefinitions(t, s.Client)
		}
		undisturbed, disturbed := startRandom(t, seed), startRandom(t, seed)
		before := effectiveDefinitions(t, undisturbed.Client)

		after := importWithFaults(undisturbed, 0)
		importWithFaults(disturbed, 0.25)
		repeated := importWithFaults(disturbed, 0)

		if len(writes) == 0 {
			t.Fatalf("got no write, want an import of\n%s", file)
		}
		for i, state := range states {
			for _, name := range randomNames {
				if got := state[name]; got != before[name] && got != after[name] {
					t.Fatalf("%s: got %s\nwant the old %s\nor the new %s\nafter the writes\n%s",
						name, got, before[name], after[name], strings.Join(writes[:i+1], "\n"))
				}
			}
		}
		if diff := cmp.Diff(after, repeated); diff != "" {
			t.Errorf("the definitions after a repeated import (-want +got):\n%s", diff)
		}
	})
}

// A name loses its balance if it follows the template a*, which has no budget, even for a moment.
func TestAnImportKeepsASpentBudget(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ before, after string }{
		"a new template":     {"templates: {a*: B}", "templates: {a*: {limit: 5}, ab*: B}"},
		"a pruned template":  {"templates: {'*bc': B, a*: {limit: 5}}", "templates: {'*': B}"},
		"a pruned semaphore": {"semaphores: {abc: B}\ntemplates: {a*: {limit: 5}}", "templates: {'*': B}"},
	} {
		t.Run(name, func(t *testing.T) {
			withBudget := strings.NewReplacer("B", "{limit: 5, budgets: {calls: {rate: 1/300d}}}").Replace
			s := permitdtest.Start(t)
			mustImport(t, s.Client, withBudget(c.before))
			testenv.NoError(t, must(s.Client.Acquire(t.Context(), "abc", client.Request{})).Release())

			must(importText(t, s.Client, Importer{Prune: true}, withBudget(c.after)))

			got := must(s.Client.Semaphore(t.Context(), "abc")).Status.Detail().Balances
			if diff := cmp.Diff(map[string]int64{"calls": 0}, got); diff != "" {
				t.Errorf("balances (-want +got):\n%s", diff)
			}
		})
	}
}

func TestAFailedWriteHoldsBackOnlyTheTemplatesThatWouldTakeItsNames(t *testing.T) {
	t.Parallel()
	const before = "semaphores: {ab-old: {limit: 1}}\ntemplates: {a*: {limit: 1}}"
	const after = `semaphores: {ab-new: &two {limit: 2}, ab-old: *two}
templates: {'*': *two, a*: *two, ab*: *two, z*: *two}`
	for failing, wantHeldBack := range map[string][]string{
		"ab-old": nil,
		"a*":     nil,
		"ab-new": {"ab*", "a*"}, // The old a* keeps the names from following *.
		"ab*":    {"a*"},
		"z*":     {"*"},
	} {
		t.Run(failing, func(t *testing.T) {
			s := permitdtest.Start(t)
			mustImport(t, s.Client, before)
			c := interceptWrites(t, s, func(r *http.Request, send func()) bool {
				if strings.HasSuffix(r.URL.Path, "/"+failing) {
					return false
				}
				send()
				return true
			})

			got := runImport(t, c, Importer{}, fileOf(after))

			for _, name := range []string{"ab-new", "ab-old", "*", "a*", "ab*", "z*"} {
				heldBack := slices.Contains(wantHeldBack, name)
				if strings.Contains(got.err, ": "+name+": not imported") != heldBack {
					t.Errorf("%s: got the error %q, want only %q to be held back", name, got.err, wantHeldBack)
				}
				if want := !heldBack && name != failing; strings.Contains(got.changes, " "+name+"\n") != want {
					t.Errorf("%s: got the changes %q, want it among them: %t", name, got.changes, want)
				}
			}
		})
	}
}

func TestARefusedLoweringHoldsNothingBackAndEachBatchIsReportedBeforeTheNext(t *testing.T) {
	t.Parallel()
	s := permitdtest.Start(t)
	mustImport(t, s.Client, "templates: {ab*: {limit: 5}, old*: {limit: 1}}")
	var got []string
	c := interceptWrites(t, s, func(r *http.Request, send func()) bool {
		got = append(got, r.Method)
		send()
		return true
	})
	im := Importer{Prune: true, Report: func(line string) { got = append(got, line) }, Warn: func(string) {}}

	err := im.Import(t.Context(), c, fileOf("templates: {a*: &one {limit: 1, ttl: 1m}, ab*: *one, unrelated*: *one}"))

	if err == nil || !strings.Contains(err.Error(), "the limit stays 5") {
		t.Errorf("got %v, want a refused lowering", err)
	}
	want := []string{
		"PUT", "changed the template ab*",
		"PUT", "PUT", "declared the template a*", "declared the template unrelated*",
		"DELETE", "removed the template old*",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("writes and reports (-want +got):\n%s", diff)
	}
}
