// Package why explains why a request waits. It finds the requests that somebody asks about (search.go), follows each from obstacle
// to obstacle (chain.go), chooses commands that would help (advice.go), and puts the result into words (words.go). If nobody waits, it
// says what a request would meet (idle.go). It also says what a limit that only observes would have held back (observed.go).
//
// It only reads listings, a short page at a time, so the leader goes on granting in between. An explanation is therefore no snapshot.
package why

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/auth"
)

// The bounds of an answer, and of the work for it.
const (
	explanationsMax = 5
	stepsMax        = 8       // of an explanation
	holdersMax      = 3       // that a step names
	stopsMax        = 10      // holders that a step offers to stop; if it takes more, it offers none
	sharesMax       = 5       // that a forecast names
	namesMax        = 5       // of a pattern that a note names
	pageSize        = 250     // items that one step of the leader lists
	searchMax       = 250_000 // waiters or leases that are searched; beyond it, only the first page of each further queue
)

// Source has the listings. *engine.Engine is one.
type Source interface {
	Semaphore(ctx context.Context, name string) (engine.Semaphore, error)
	Semaphores(ctx context.Context, prefix, after string, count int) ([]engine.Semaphore, bool, error)
	Template(ctx context.Context, pattern string) (semaphore.Template, error)
	Leases(ctx context.Context, f engine.LeaseFilter) ([]engine.LeaseInfo, bool, error)
	WaitersAfter(ctx context.Context, name string, after engine.WaiterInfo, count int) ([]engine.WaiterInfo, error)
	Waiter(ctx context.Context, id string) (semaphore.WaiterDetail, error)
}

// Answer explains the longest wait that matches at each semaphore, for up to 5 semaphores.
type Answer struct {
	Matches int           `json:"matches"`        // How many waiting requests match.
	Items   []Explanation `json:"items"`          // An explanation of the longest matching wait at each of up to 5 semaphores, the longest wait first.
	Note    string        `json:"note,omitempty"` // A sentence about what was left out, or about what a request would meet now if none waits.
} //	@name	whyAnswer

// Explanation says why one request waits.
type Explanation struct {
	Steps     []Step   `json:"steps"`               // The request, then the request that keeps it waiting, and so on, for up to 8 steps.
	Cycle     bool     `json:"cycle,omitempty"`     // True if holders wait for each other. That is a deadlock if they keep their leases while they wait.
	Truncated bool     `json:"truncated,omitempty"` // True if the chain goes on after the last step.
	Actions   []Action `json:"actions"`             // What would help and your token may do, beginning at the end of the chain.
} //	@name	whyExplanation

// Step is a request that waits, and its obstacle.
type Step struct {
	Text     string         `json:"text"`           // The step as a sentence for people. Its wording may change.
	ID       string         `json:"id"`             // The id of the waiting request.
	FirstID  string         `json:"first_id"`       // The id of the request's first call. It stays the same, while `id` changes each time the client asks again.
	Holder   string         `json:"holder"`         // The holder's name, as lists and logs show it.
	WaitedMS int64          `json:"waited_ms"`      // How long the request has waited, in milliseconds.
	Permits  map[string]int `json:"permits"`        // How many permits the request asks for, for each semaphore.
	Away     bool           `json:"away,omitempty"` // True if the client has left. Its place is kept for a while, in case it asks again.

	Semaphore string   `json:"semaphore,omitempty"`                                                                            // The semaphore that keeps the request waiting. If your token may not read it, it is left out and the cause is `other_semaphore`.
	Cause     string   `json:"cause" enums:"permits,budget,backoff,share,reserved,paused,recovering,revoking,other_semaphore"` // Why the request waits. The manual's page on the queue explains each cause.
	Ahead     int      `json:"ahead"`                                                                                          // How many requests are ahead of it at that semaphore. With `share_by`, only those of its tenant count.
	Next      string   `json:"next,omitempty"`                                                                                 // The id of the waiting request that this one depends on.
	Budget    string   `json:"budget,omitempty"`                                                                               // The budget that has too little left, or is reserved.
	Share     string   `json:"share,omitempty"`                                                                                // The tenant that has reached its cap, or whose own budget has too little left.
	ShareMax  int      `json:"share_max,omitempty"`                                                                            // The most permits that this tenant may hold.
	ForMS     int64    `json:"for_ms,omitempty"`                                                                               // How many milliseconds the wait for the budget, backoff, recovery or revoked holders is expected to take.
	PausedBy  string   `json:"paused_by,omitempty"`                                                                            // The user who paused the semaphore.
	Reason    string   `json:"reason,omitempty"`                                                                               // The reason that was given for the pause.
	Holders   []Holder `json:"holders,omitempty"`                                                                              // The three oldest leases that are in the request's way.
	UsualMS   int64    `json:"usual_ms,omitempty"`                                                                             // The mean time for which the semaphore was held lately, in milliseconds.
} //	@name	whyStep

// Holder is a lease that is in the way.
type Holder struct {
	ID      string `json:"id"`                // The lease's id.
	Holder  string `json:"holder"`            // The holder's name, as lists and logs show it.
	Permits int    `json:"permits"`           // How many permits of the semaphore the lease holds.
	AgeMS   int64  `json:"age_ms"`            // The milliseconds since the grant.
	Revoked bool   `json:"revoked,omitempty"` // True if the holder was told to stop.
} //	@name	whyHolder

// Action is something that an operator can do about an obstacle. It is never to break a lease, which could exceed the limit.
type Action struct {
	Kind      string `json:"kind" enums:"revoke_lease,revoke_waiter,resume,refill,enable_slots,resume_nodes"` // What to do.
	Semaphore string `json:"semaphore,omitempty"`                                                             // The semaphore to do it to.
	ID        string `json:"id,omitempty"`                                                                    // The id of the lease or the waiting request to revoke.
	Budget    string `json:"budget,omitempty"`                                                                // The budget to refill.
	Share     string `json:"share,omitempty"`                                                                 // The tenant whose budget to refill.
	Common    bool   `json:"common,omitempty"`                                                                // True if the refill must leave the budgets of tenants alone.
	Text      string `json:"text" example:"To remove big-job"`                                                // What the command achieves, for people.
	Command   string `json:"command" example:"permitd revoke gpu 2f8h01sdd2ek0pq5"`                           // The command that does it, for a POSIX shell.
} //	@name	whyAction

// Explain explains the requests that text names: by an id, a semaphore, a pattern, a holder, or else a part of a holder in any case. An empty
// text names all. The answer tells nothing of semaphores that the asker does not see, and offers only what the asker may do. Errors are
// those of the source.
func Explain(ctx context.Context, source Source, asker *auth.Principal, text string) (Answer, error) {
	r := &reader{ctx: ctx, source: source, asker: asker}
	ids, matches := r.find(text)
	answer := Answer{Matches: matches, Items: []Explanation{}}
	for _, id := range ids {
		answer.add(r.explain(id))
	}
	notes := r.describe(text, matches > 0)
	if matches > 0 && len(answer.Items) == 0 {
		notes = append(notes, "The request has just left the queue.")
	} else if matches > len(ids) {
		notes = append(notes, fmt.Sprintf("Of %d waiting requests, only the longest waits are shown.", matches))
	}
	if r.incomplete {
		notes = append(notes, "There are too many requests to search them all: ask by an id.")
	}
	if r.withheld {
		notes = append(notes, "Commands that your token may not run are left out. A token with the scope operate for all semaphores shows them.")
	}
	answer.Note = strings.Join(notes, " ")
	return answer, r.err
}

// add adds an explanation that has steps, and keeps none that is told as a part of another.
func (a *Answer) add(e Explanation) {
	if len(e.Steps) > 0 && !slices.ContainsFunc(a.Items, func(other Explanation) bool { return other.has(e.Steps[0].ID) }) {
		a.Items = append(slices.DeleteFunc(a.Items, func(other Explanation) bool { return e.has(other.Steps[0].ID) }), e)
	}
}

func (e *Explanation) has(id string) bool {
	return slices.ContainsFunc(e.Steps, func(s Step) bool { return s.ID == id })
}

// offer adds an action, unless another step has offered the same.
func (e *Explanation) offer(a Action) {
	same := func(other Action) bool { return other.Command == a.Command || (a.ID != "" && other.ID == a.ID) }
	if !slices.ContainsFunc(e.Actions, same) {
		e.Actions = append(e.Actions, a)
	}
}
