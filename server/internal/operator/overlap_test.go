package operator_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
)

// A handler reads, decides and then writes, and another change may come in between. These tests force that order. They
// stop a call after each of its steps in turn, and let other calls overtake it there. The answers, the audit log and
// the state must then be those of a twin that gets the same calls one after another, in some order.
//
// A call is written as "METHOD PATH BODY", perhaps followed by " | HEADER: VALUE". overlap_rig_test.go runs it.

// scene is a state, and calls that may overlap in it.
type scene struct {
	setUp []string
	// Each of the slow calls is overtaken by each of the overtakers. An overtaker may have several calls, with " ; "
	// between them.
	slow, overtakers []string
}

const (
	withP       = `{"limit":5,"policy":{"name":"p"}}`
	withPInList = `{"limit":5,"policy":[{"name":"p"},{"name":"builtin:size","config":"bytes 10"}]}`
)

// changesOf is the scene of a semaphore or a template that exists.
func changesOf(path string) scene {
	put, patch, remove := "PUT "+path+" ", "PATCH "+path+" ", "DELETE "+path
	pause := patch + `{"paused":true,"pause_reason":"a"}`
	changes := []string{put + `{"limit":2}`, patch + `{"limit":"+1"}`, pause, remove}
	return scene{
		setUp: []string{put + `{"limit":5}`},
		// The TTL is invalid after the change of ttl_max, and the other way round.
		slow:       slices.Concat(changes, []string{patch + `{"ttl":"50s"}`}),
		overtakers: slices.Concat(changes, []string{patch + `{"ttl_max":"40s"}`, remove + " ; " + put + `{"limit":7}`}),
	}
}

// conditionalChangesOf is changesOf for calls with a condition.
func conditionalChangesOf(path string) scene {
	put, patch, remove := "PUT "+path+" ", "PATCH "+path+" ", "DELETE "+path
	return scene{
		setUp: []string{put + `{"limit":5}`},
		slow: []string{
			patch + `{"max_waiters":3} | If-Match: "1"`,
			patch + `{"max_waiters":3} | If-Match: *`,
			patch + `{"max_waiters":3} | If-Match: "1", "9"`,
			patch + `{"paused":true} | If-Match: "1", "9"`,
			put + `{"limit":3} | If-None-Match: "2"`,
			remove + ` | If-Match: "1", "9"`,
		},
		overtakers: []string{patch + `{"limit":"+1"}`, remove},
	}
}

// creationsOf is the scene of a semaphore or a template that does not exist.
func creationsOf(path string) scene {
	put := "PUT " + path + " "
	create := put + `{"limit":2}`
	return scene{
		slow:       []string{create, create + " | If-None-Match: *", create + ` | If-None-Match: "1"`},
		overtakers: []string{put + `{"limit":3}`, put + `{"limit":3,"paused":true}`},
	}
}

// nameOfTemplate is the scene in which db follows the template d*.
func nameOfTemplate(paused bool) scene {
	toggle := fmt.Sprintf(`{"paused":%t}`, !paused)
	return scene{
		setUp: []string{fmt.Sprintf(`PUT /templates/d* {"limit":5,"paused":%t}`, paused)},
		slow: []string{
			`PUT /semaphores/db {"limit":2}`,
			`PUT /semaphores/db {"limit":2,"paused":false}`,
			`PATCH /semaphores/db {"limit":"+1"}`,
			"PATCH /semaphores/db " + toggle,
		},
		overtakers: []string{
			"PATCH /templates/d* " + toggle,
			"PATCH /semaphores/db " + toggle,
			`PUT /templates/db* {"limit":7}`,
			`PUT /semaphores/db {"limit":7,"paused":true}`,
			"DELETE /templates/d*",
		},
	}
}

// freezeOf is the scene in which call pauses or resumes d*, with an inner template and a declared semaphore.
func freezeOf(call string, paused bool) scene {
	s := scene{slow: []string{call}}
	before := fmt.Sprintf(`{"limit":5,"paused":%t}`, !paused)
	sameChange := `{"paused":false}`
	if paused {
		sameChange = `{"paused":true,"pause_reason":"earlier"}`
	}
	for _, path := range []string{"/templates/d*", "/templates/db*", "/semaphores/da"} {
		s.setUp = append(s.setUp, "PUT "+path+" "+before)
		s.overtakers = append(s.overtakers, "PATCH "+path+" "+sameChange, "PATCH "+path+` {"limit":"+1"}`, "DELETE "+path)
	}
	s.overtakers = append(s.overtakers, "DELETE /semaphores/da ; DELETE /templates/d*")
	return s
}

// boundToP is the scene of a semaphore or a template that has the policy p.
func boundToP(path string) scene {
	return scene{
		setUp: []string{"PUT /policies/p gold", "PUT " + path + " " + withP},
		slow: []string{
			"PUT " + path + " " + withP,
			"PATCH " + path + ` {"limit":"+1"}`,
			"PATCH " + path + ` {"policy":{"name":"builtin:size","config":"bytes 10","step":"last"}}`,
		},
		overtakers: []string{"PATCH " + path + ` {"policy":null} ; DELETE /policies/p`},
	}
}

var scenes = map[string]scene{
	"a semaphore":                 changesOf("/semaphores/db"),
	"a template":                  changesOf("/templates/d*"),
	"conditions of a semaphore":   conditionalChangesOf("/semaphores/db"),
	"conditions of a template":    conditionalChangesOf("/templates/d*"),
	"a new semaphore":             creationsOf("/semaphores/db"),
	"a new template":              creationsOf("/templates/d*"),
	"a name of a template":        nameOfTemplate(false),
	"a name of a paused template": nameOfTemplate(true),
	"a freeze":                    freezeOf(`POST /templates/d*/pause-all {"reason":"freeze"}`, true),
	"the end of a freeze":         freezeOf("POST /templates/d*/resume-all", false),
	"a semaphore with a policy":   boundToP("/semaphores/db"),
	"a template with a policy":    boundToP("/templates/d*"),
	"an unused policy": {
		setUp: []string{"PUT /policies/p gold", `PUT /semaphores/db {"limit":1}`},
		// The check of a list has to load its second policy, so p can change after its own check.
		slow: []string{
			"PUT /semaphores/db " + withPInList,
			"PATCH /semaphores/db " + withPInList,
			"PUT /templates/d* " + withPInList,
			`DELETE /policies/p | If-Match: "1", "9"`,
			`PUT /policies/p builtin:weights | If-Match: "1", "9"`,
		},
		overtakers: []string{"DELETE /policies/p", "PUT /policies/p builtin:size"},
	},
	"a semaphore that is handed back": {
		setUp: []string{`PUT /semaphores/db {"limit":5}`, "HOLD db"},
		slow: []string{
			"POST /semaphores/db/undeclare",
			`POST /semaphores/db/undeclare | If-Match: "1"`,
			`PATCH /semaphores/db {"limit":"+1"}`,
		},
		overtakers: []string{
			"POST /semaphores/db/undeclare",
			`PATCH /semaphores/db {"paused":true}`,
			`PATCH /semaphores/db {"ttl":"50s"}`,
			`PUT /templates/d* {"limit":7}`,
		},
	},
	// db keeps the binding when its template is deleted.
	"a policy that a template passes on": {
		setUp: []string{
			"PUT /policies/p gold", `PUT /templates/d* {"limit":5}`, "HOLD db", "PUT /templates/d* " + withP,
		},
		slow:       []string{"DELETE /policies/p"},
		overtakers: []string{"DELETE /templates/d*"},
	},
	// The overtaker declares db with the definition that it has, so only the revision shows that change.
	"a deleted trial": {
		setUp:      []string{`PUT /templates/d* {"limit":5,"observe_only":true}`, "HOLD db", "DELETE /templates/d*"},
		slow:       []string{`PATCH /semaphores/db {"limit":3}`},
		overtakers: []string{`PATCH /semaphores/db {"observe_only":true}`},
	},
}

func TestOverlappingCallsActAsIfOneCameAfterTheOther(t *testing.T) {
	for name, s := range scenes {
		t.Run(name, func(t *testing.T) {
			for _, slow := range s.slow {
				for _, overtaker := range s.overtakers {
					checkOverlap(t, s.setUp, slow, strings.Split(overtaker, " ; "))
				}
			}
		})
	}
}

// checkOverlap lets others overtake slow after each of its steps in turn.
func checkOverlap(t *testing.T, setUp []string, slow string, others []string) {
	var allowed []outcome
	var steps atomic.Int64 // steps counts those of slow when it comes first.
	for at := range len(others) + 1 {
		allowed = append(allowed, play(t, setUp, func(r *rig) {
			r.callOthers(others[:at])
			r.callSlow(slow, func() {
				if at == 0 {
					steps.Add(1)
				}
			})
			r.callOthers(others[at:])
		}))
	}
	// A list of revisions becomes the one that was read, so any change in between may make the call fail.
	if strings.Contains(slow, `If-None-Match: "`) || strings.Contains(slow, `", "`) {
		refused := play(t, setUp, func(r *rig) { r.callOthers(others) })
		refused.Slow = "412 rev_mismatch"
		allowed = append(allowed, refused)
	}

	if steps.Load() == 0 {
		t.Errorf("%s made no step, want at least one", slow)
	}
	for stopAfter := int64(1); stopAfter <= steps.Load(); stopAfter++ {
		got := play(t, setUp, func(r *rig) { r.overtake(slow, stopAfter, others) })
		if !slices.ContainsFunc(allowed, func(want outcome) bool { return cmp.Equal(want, got) }) {
			t.Errorf("%s was overtaken after step %d by %q, and no order explains the outcome.\n"+
				"Compared with the slow call first (-want +got):\n%s\nCompared with the slow call last:\n%s",
				slow, stopAfter, others, cmp.Diff(allowed[0], got), cmp.Diff(allowed[len(others)], got))
			return
		}
	}
}

// db1 is resumed by name, which makes it an exception only once the freeze has paused its template db*.
func TestAFreezeLooksForExceptionsAgainAfterItHasPausedTheInnerTemplates(t *testing.T) {
	t.Parallel()
	setUp := []string{`PUT /templates/d* {"limit":5}`, `PUT /templates/db* {"limit":5}`}
	play(t, setUp, func(r *rig) {
		// The freeze reads d*, pauses it, and lists the templates and the exceptions. Its fifth step pauses db*.
		r.overtakeWhole("POST /templates/d*/pause-all", 5, `PATCH /semaphores/db1 {"paused":false}`)

		db1, err := r.engine.Semaphore(r.t.Context(), "db1")
		testenv.NoError(r.t, err)
		if !db1.Definition.Paused {
			r.t.Errorf("db1 is not paused after the answer %s, want it paused", r.outcome.Slow)
		}
	})
}

// The twin would also accept a PATCH that comes first. But what is complete before its write must be its base.
func TestAPatchBuildsOnTheChangeThatHasOvertakenItsRead(t *testing.T) {
	t.Parallel()
	const patch = `PATCH /semaphores/db {"limit":"+1"}`
	s := nameOfTemplate(false)
	for _, other := range s.overtakers {
		want := play(t, s.setUp, func(r *rig) {
			r.callOthers([]string{other})
			r.callSlow(patch, func() {})
		})

		got := play(t, s.setUp, func(r *rig) { r.overtakeWhole(patch, 1, other) })

		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("overtaken by %s (-want +got):\n%s", other, diff)
		}
	}
}
