package policies

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// An upload decides which versions stay. A policy keeps its last five, as far as all modules together fit into 32 MiB.
// The version that an upload replaces may stay beyond that. The store never holds more than 64 MiB.

// history is a registry without a store, in which a version is called a3 if it is the third upload of the policy a.
type history struct {
	records map[string]*record
	uses    map[string][]use
}

func newHistory() *history { return &history{records: map[string]*record{}, uses: map[string][]use{}} }

// upload stores a version of so many MiB, and returns the versions that the warnings name.
func (h *history) upload(version string, mib int, activate bool) (warned []string, _ error) {
	v := Version{SHA256: version, Size: mib << 20, At: time.Unix(1, 0)}
	plan, err := planUpload(h.records, h.uses, version[:1], v, activate)
	if err != nil {
		return nil, err
	}
	for name, versions := range plan.after {
		h.records[name] = plan.before[name].withVersions(versions)
	}
	for _, warning := range plan.warnings {
		warned = append(warned, strings.Fields(warning)[1])
	}
	return warned, nil
}

// String lists the versions of all policies.
func (h *history) String() string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(h.records)) {
		for _, v := range h.records[name].Versions {
			all = append(all, v.SHA256)
		}
	}
	return strings.Join(all, " ")
}

// run performs steps, and returns the results of the last upload. The steps are:
//
//	a1     upload and activate a tiny version a1, which is a rollback if it is an earlier version
//	a1:8   the same, with a module of 8 MiB
//	+a2:8  upload a2 without activating it, which stages it
//	@a1    pin a binding to a1
func (h *history) run(t *testing.T, steps string) (warned []string, err error) {
	t.Helper()
	for step := range strings.FieldsSeq(steps) {
		if err != nil {
			t.Fatalf("before %s: %v", step, err)
		}
		version, size, _ := strings.Cut(strings.TrimLeft(step, "+@"), ":")
		if step[0] == '@' {
			h.uses[version[:1]] = append(h.uses[version[:1]], use{Version: version})
			continue
		}
		mib := 0
		_, _ = fmt.Sscan(size, &mib) // Without a size, the module is tiny.
		warned, err = h.upload(version, mib, step[0] != '+')
	}
	return warned, err
}

// want lists the versions that stay, with each policy's active version first. warned lists those that the last upload
// has deleted for lack of room.
func TestAnUploadDeletesOnlyWhatItMust(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		steps, want, warned string
		err                 error
	}{
		"the sixth version goes without a warning": {steps: "a1 a2 a3 a4 a5 a6", want: "a6 a5 a4 a3 a2"},
		"the replaced version stays beyond 32 MiB": {steps: "a1:30 b1:2 b2:2", want: "a1 b2 b1"},
		"an older version does not":                {steps: "a1:30 b1:2 b2:2 b3:2", want: "a1 b3 b2", warned: "b1"},
		"a rollback deletes nothing":               {steps: "a1 a2 a3 a4 a5 +a6 a4", want: "a4 a5 a3 a2 a1 a6"},
		"not even for lack of room":                {steps: "a1:8 a2:8 a3:8 b1:40 a1:8", want: "a1 a3 a2 b1"},
		"activating the newest is an upload":       {steps: "a1 a2 a3 a4 a5 +a6 a6", want: "a6 a5 a4 a3 a2"},
		"releases that stage the next version keep five and the staged one": {
			steps: "a1 +a2 +a3 a2 +a4 a3 +a5 a4 +a6 a5 +a7 a6 +a8 a7", want: "a7 a6 a5 a4 a3 a8",
		},
		"staged versions stay where older ones lack room": {
			steps: "a1:8 a2:8 +a3:8 +a4:8 +a5:8 a3:8", want: "a3 a2 a4 a5", warned: "a1",
		},
		"a staged version with a pin is listed once": {steps: "a1 +a2 +a3 @a3 a2", want: "a2 a1 a3"},
		"an inactive upload is among the last five": {
			steps: "a1 a2 a3 a4 a5 +a6 a7", want: "a7 a5 a6 a4 a3",
		},
		"of many inactive uploads, the last stay": {
			steps: "a1 +a2 +a3 +a4 +a5 +a6 +a7 a7", want: "a7 a1 a6 a5 a4",
		},
		"what a rollback has kept can block an upload": {
			steps: "a1:8 a2:8 b1:41 a1:8 c1:8", want: "a1 a2 b1", err: ErrTooMany,
		},
		"until that policy's next upload": {
			steps: "a1:8 a2:8 b1:41 a1:8 a3:8 c1:8", want: "a3 b1 c1", warned: "a1",
		},
		"the replaced version takes no room from others": {
			steps: "a1:8 a2:8 b1:40 c1:8 c2:8", want: "a2 a1 b1 c2", warned: "c1",
		},
		"others lose their older versions first": {
			steps: "a1:4 a2:4 b1:4 b2:4 b3:4 c1:48", want: "a2 a1 b3 b2 c1", warned: "b1",
		},
		"and the one that they replaced last": {
			steps: "a1:4 a2:4 b1:4 b2:4 b3:4 c1:52", want: "a2 b3 b2 c1", warned: "b1 a1",
		},
		"an inactive upload makes room too": {steps: "a1:8 a2:8 b1:48 +b2:8", want: "a2 b1 b2", warned: "a1"},
		"a pinned version stays":            {steps: "a1:8 a2:8 @a1 b1:49", want: "a2 a1", err: ErrTooMany},
		"a newer version stays":             {steps: "a1:8 +a2:8 b1:49", want: "a1 a2", err: ErrTooMany},
		"a refused upload deletes nothing":  {steps: "a1:8 a2:8 b1:57", want: "a2 a1", err: ErrTooMany},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory()

			warned, err := h.run(t, c.steps)

			if !errors.Is(err, c.err) {
				t.Errorf("got the error %v, want %v", err, c.err)
			}
			if got := h.String(); got != c.want {
				t.Errorf("got the versions %q, want %q", got, c.want)
			}
			if got := strings.Join(warned, " "); got != c.warned {
				t.Errorf("got warnings about %q, want %q", got, c.warned)
			}
		})
	}
}

// simpleRetention is a model in which an upload deletes only versions of its own policy.
// It has the sizes of each policy's versions, in MiB.
type simpleRetention map[string][]int

func (m simpleRetention) upload(name string, mib int) (accepted bool) {
	total := mib
	for other, sizes := range m {
		for _, size := range sizes {
			if other != name {
				total += size
			}
		}
	}
	if total > 64 {
		return false
	}
	kept := []int{mib}
	for _, size := range m[name] {
		if len(kept) < 5 && total+size <= 32 {
			total += size
			kept = append(kept, size)
		}
	}
	m[name] = kept
	return true
}

func TestEveryUploadThatSimpleRetentionAcceptsIsAccepted(t *testing.T) {
	t.Parallel()
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		h := newHistory()
		model := simpleRetention{}
		for n := range 100 {
			name := string(rune('a' + random.IntN(14)))
			mib := 1 + random.IntN(8)
			if !model.upload(name, mib) {
				continue
			}

			_, err := h.upload(fmt.Sprint(name, n), mib, true)
			if err != nil {
				t.Fatalf("seed %d, upload %d: got %v, want it accepted", seed, n, err)
			}
			if size := (&uploadPlan{before: h.records, after: map[string][]Version{}}).size(); size > ModulesMax {
				t.Fatalf("seed %d, upload %d: got %d bytes stored, want at most %d", seed, n, size, ModulesMax)
			}
		}
	}
}

func TestAVersionThatMakesRoomIsGoneFromTheStoreAndTheHost(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{Engine: Interpreter})
	old := mustPut(t, h, "other", constantPolicy(1)).Versions[0]
	active := mustPut(t, h, "other", constantPolicy(2)).Versions[0]
	s.values[policyPrefix+"large"] = fmt.Sprintf(`{"versions":[{"sha256":"x","size":%d}]}`, ModulesMax-2*old.Size)

	p := mustPut(t, h, "p", constantPolicy(3))

	if got := strings.Join(p.Warnings, "\n"); !strings.Contains(got, old.SHA256[:12]+` of the policy "other"`) {
		t.Errorf("got the warnings %q, want one about %.12s", got, old.SHA256)
	}
	want := slices.Sorted(slices.Values([]string{active.SHA256, p.Versions[0].SHA256}))
	if diff := cmp.Diff(want, s.modules()); diff != "" {
		t.Errorf("stored modules (-want +got):\n%s", diff)
	}
	_, err := h.Evaluate(t.Context(), "other", Question{Version: old.SHA256})
	if !errors.Is(err, ErrUnknownVersion) {
		t.Errorf("asking the deleted version: got %v, want %v", err, ErrUnknownVersion)
	}
}

func TestARollbackGoesToTheVersionThatWasActiveBefore(t *testing.T) {
	t.Parallel()
	for steps, want := range map[string]string{
		"a1":                      "",
		"a1 +a2":                  "",
		"a1 a2":                   "a1",
		"a1 a2 a2 +a3 b1":         "a1",
		"a1 a2 a1":                "",
		"a1 a2 a1 a3":             "a1",
		"a1 +a2 a3":               "a1",
		"a1 a2 a3 a2":             "a1",
		"a1 a2 a1 a2 a3":          "a2",
		"a1 a2 a3 a2 a1 a4 a3":    "a1",
		"a1 a2 a3 a4 a5 a6 a2":    "", // The upload of a6 has deleted a1.
		"a1:30 a2:30 b1:30 +a3:1": "", // The upload of b1 has deleted a1.
	} {
		h := newHistory()
		if _, err := h.run(t, steps); err != nil {
			t.Fatal(err)
		}
		if got := h.records["a"].rollbackSum(); got != want {
			t.Errorf("after %s: got %q, want %q", steps, got, want)
		}
	}
}
