package clitests

import (
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

const (
	createPool    = "create pool --slots key-b --rate 5/s"
	poolBudget    = `"budgets":{"requests":{"rate":"5/s"}}`
	emptyPoolText = "slots: must have a name"
)

// poolFile returns the path of a file whose only entry has a rate and these further lines.
func poolFile(t *testing.T, section, lines string) string {
	return testenv.TempFile(t, section+":\n  pool:\n    budgets: {requests: {rate: 5/s}}\n    "+lines+"\n")
}

// The last key of a pool is revoked. Beside a budget, the definition would then have no limit.
// This test is not parallel, because its commands find their server through PERMITD_URL.
func TestAnEmptiedPoolIsRefused(t *testing.T) {
	t.Setenv("PERMITD_URL", serveInMemory(t))
	mustEnter(t, createPool)
	before := readState(t)
	lines := []string{
		"create new --slots '' --rate 5/s", "create new --slots ' ' --rate 5/s", "create new 0 --slots '' --rate 5/s",
		"create new --slots ''", "template put new/* --slots '' --rate 5/s",
		`PUT /v1/semaphores/pool {"slots":[],` + poolBudget + "}",
		`PUT /v1/semaphores/pool {"slots":[""],"limit":null,` + poolBudget + "}",
		`PUT /v1/semaphores/pool {"slots":[]}`,
		`PUT /v1/semaphores/pool slots=`,
		`PUT /v1/templates/new* {"slots":[],` + poolBudget + "}",
		"import " + testenv.TempFile(t, "semaphores: {pool: {slots: []}}"),
		"import " + testenv.TempFile(t, "x-keys: &keys {slots: []}\nsemaphores: {pool: {<<: *keys, "+poolBudget+"}}"),
	}
	for _, slots := range []string{
		"slots: []", "slots:", "slots:\n    # - key-b", "slots:\n    - # key-b", `slots: [""]`, "slots: []\n    limit:",
	} {
		lines = append(lines, "import "+poolFile(t, "semaphores", slots), "import "+poolFile(t, "templates", slots))
	}
	for _, line := range lines {
		message, succeeded := enter(t, line)

		if succeeded {
			t.Errorf("%s: got success, want an error", line)
		}
		expectContains(t, "the answer to "+line, message, emptyPoolText)
	}
	expectEqual(t, "what has changed", changedKeys(before, readState(t)), "")
}

// This test is not parallel, because its commands find their server through PERMITD_URL.
func TestAPoolLosesItsNamesWithALimitOrANull(t *testing.T) {
	const keptLimit, ownLimit, noLimit = 1.0, 3.0, 1e6
	for line, want := range map[string]float64{
		"edit pool --slots ''":                                        keptLimit,
		`PATCH /v1/semaphores/pool {"slots":[]}`:                      keptLimit,
		`PATCH /v1/semaphores/pool {"slots":[],"limit":null}`:         noLimit,
		`PUT /v1/semaphores/pool {"slots":[],"limit":3}`:              ownLimit,
		`PUT /v1/semaphores/pool {"slots":null,` + poolBudget + "}":   noLimit,
		"import " + poolFile(t, "semaphores", "slots: null"):          noLimit,
		"import " + poolFile(t, "semaphores", "slots:\n    limit: 3"): ownLimit,
	} {
		t.Setenv("PERMITD_URL", serveInMemory(t))

		mustEnter(t, createPool, line)

		pool := readState(t)["pool"]
		if pool["limit"] != want || pool["slots"] != nil {
			t.Errorf("%s: got %v, want the limit %v and no slots", line, pool, want)
		}
		mustEnter(t, "import "+testenv.TempFile(t, mustRun(t, "export")))
	}
}

// A script passes the same flags for pools and for plain limits.
func TestEmptySlotsBesideALimitMeanNoNames(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)

	mustRun(t, "create", "plain", "3", "--slots", "", "--url", url)

	expectContains(t, "the semaphore", mustRun(t, "get", "plain", "--json", "--url", url), `"limit": 3,`)
}
