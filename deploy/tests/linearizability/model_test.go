package linearizability

import (
	"fmt"
	"net/http"

	"github.com/anishathalye/porcupine"
)

// This file says what each call does when it runs alone. It follows the manual, and shares no code with the server.

// target is what a call reads or changes.
type target int

const (
	// plain is a semaphore that no template matches.
	plain target = iota
	// nameA and nameB are semaphores that match the template. Without it they follow a wider one, which never changes.
	nameA
	nameB
	template
	policy
)

func (t target) String() string { return []string{"plain", "nameA", "nameB", "template", "policy"}[t] }

type verb string

const (
	read        verb = "read"
	put         verb = "put"
	remove      verb = "delete"
	resize      verb = "resize to"
	raise       verb = "resize by"
	disableSlot verb = "disable slot"
	enableSlot  verb = "enable slot"
	pause       verb = "pause"
	resume      verb = "resume"
	bind        verb = "bind"
	unbind      verb = "unbind"
	topUp       verb = "top up"
)

// call is an operator's request.
type call struct {
	target target
	verb   verb
	// n is a limit, an amount or a slot.
	n int
	// withPolicy makes a put bind the policy.
	withPolicy bool
}

const (
	// slotCount is how many slots the calls disable and enable. Every limit is higher.
	slotCount = 3
	// widerLimit is the limit of the wider template.
	widerLimit = 5
)

// settings are the parts of a definition that the calls change.
type settings struct {
	limit    int
	paused   bool
	bound    bool
	disabled [slotCount]bool
}

// answer is what a caller sees. Only a success with a body has more than a status.
type answer struct {
	status int
	settings
	declared bool
	toppedUp int
}

// unknown is the answer of a change that may or may not have been applied.
var unknown = answer{status: -1}

// pauseOverride is how a semaphore that follows a template differs from it.
type pauseOverride int

const (
	noOverride pauseOverride = iota
	pausedByName
	resumedByName
)

// entry is a semaphore or the template.
type entry struct {
	// declared says that the entry has its own settings.
	declared bool
	own      settings
	override pauseOverride
	toppedUp int
}

// state is all that the calls can change.
type state struct {
	entries   [template + 1]entry
	hasPolicy bool
}

// model lets a call with an unknown outcome take effect. Such a call never returns, so Porcupine may also place it
// after all others, which is the same as if it had not happened.
var model = porcupine.Model{
	Init: func() any { return state{} },
	Step: func(before, input, output any) (bool, any) {
		s := before.(state)
		want := s.apply(input.(call))
		return output == want || output == unknown, s
	},
	DescribeOperation: func(input, output any) string { return fmt.Sprintf("%v → %v", input, output) },
	DescribeState:     func(s any) string { return fmt.Sprintf("%+v", s) },
}

func (c call) String() string {
	text := fmt.Sprint(c.target, ": ", c.verb, " ", c.n)
	if c.withPolicy {
		text += " with the policy"
	}
	return text
}

func (a answer) String() string {
	if a == (answer{status: a.status}) {
		return fmt.Sprint(a.status)
	}
	return fmt.Sprintf("%d %+v, declared %t, topped up by %d", a.status, a.settings, a.declared, a.toppedUp)
}

// apply makes a call, and returns its answer.
func (s *state) apply(c call) answer {
	if c.target == policy {
		return answer{status: s.applyToPolicy(c.verb)}
	}
	e := &s.entries[c.target]
	present, exists := s.settingsOf(c.target)
	status := http.StatusOK
	switch {
	case !exists && c.verb != put:
		return answer{status: http.StatusNotFound}
	case (c.verb == bind || c.withPolicy) && !s.hasPolicy:
		return answer{status: http.StatusUnprocessableEntity}
	case c.verb == read:
	case c.verb == topUp:
		e.toppedUp += c.n
		return answer{status: http.StatusOK, toppedUp: e.toppedUp}
	case c.verb == remove:
		s.remove(c.target)
		return answer{status: http.StatusNoContent}
	case c.verb == put:
		if !e.declared {
			status = http.StatusCreated
		}
		// A put keeps a pause.
		s.declare(c.target, settings{limit: c.n, bound: c.withPolicy, paused: present.paused})
	case c.verb == pause && !e.declared:
		e.override = pausedByName
	case c.verb == resume && !e.declared:
		e.override = resumedByName
		s.endExemptions()
	default:
		s.declare(c.target, patched(present, c))
	}
	present, _ = s.settingsOf(c.target)
	return answer{status: status, settings: present, declared: e.declared, toppedUp: e.toppedUp}
}

// patched returns the settings after a PATCH, which leaves alone what it does not name.
func patched(d settings, c call) settings {
	switch c.verb {
	case resize:
		d.limit = c.n
	case raise:
		d.limit += c.n
	case disableSlot, enableSlot:
		d.disabled[c.n] = c.verb == disableSlot
	case pause, resume:
		d.paused = c.verb == pause
	case bind, unbind:
		d.bound = c.verb == bind
	}
	return d
}

// settingsOf returns the definition that applies to a semaphore or to the template.
func (s *state) settingsOf(t target) (d settings, exists bool) {
	e := s.entries[t]
	if e.declared || t == plain || t == template {
		return e.own, e.declared
	}
	d = settings{limit: widerLimit}
	if s.entries[template].declared {
		d = s.entries[template].own
	}
	if e.override != noOverride {
		d.paused = e.override == pausedByName
	}
	return d, true
}

func (s *state) declare(t target, d settings) {
	s.entries[t] = entry{declared: true, own: d, toppedUp: s.entries[t].toppedUp}
	s.endExemptions()
}

// remove deletes a semaphore or the template. A declared semaphore that goes back to a template keeps its balance.
func (s *state) remove(t target) {
	var next entry
	if s.entries[t].declared && t != plain {
		next.toppedUp = s.entries[t].toppedUp
	}
	s.entries[t] = next
	s.endExemptions()
}

// endExemptions applies the rule that a name which was resumed is exempt only from its template's present pause.
func (s *state) endExemptions() {
	for t, e := range s.entries {
		if e.override == resumedByName && !s.entries[template].own.paused {
			s.entries[t].override = noOverride
		}
	}
}

// applyToPolicy reads, uploads or deletes the policy, and returns the status.
func (s *state) applyToPolicy(v verb) int {
	switch {
	case v == put && !s.hasPolicy:
		s.hasPolicy = true
		return http.StatusCreated
	case !s.hasPolicy:
		return http.StatusNotFound
	case v != remove:
		return http.StatusOK
	}
	for _, e := range s.entries {
		if e.own.bound {
			return http.StatusConflict
		}
	}
	s.hasPolicy = false
	return http.StatusNoContent
}
