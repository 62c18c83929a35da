package engine

import (
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// Meter records what the leader does, for metrics. It is called from the leader's loops and must not block.
type Meter interface {
	// Elected is called when this server becomes the leader. quorum.Leadership.Why lists the reasons.
	Elected(why string)
	// Committed is called for each batch, with the time from its decision until a quorum of the nodes had it.
	Committed(took time.Duration)
	// Granted is called for each semaphore of a granted request.
	Granted(of Subject, waited time.Duration)
	// Refused is called for each semaphore of a request that got no lease. kind is no_permit, cancelled or the kind of
	// an Error. It is not called for a poll that leaves its request in the queue.
	Refused(of Subject, kind string)
	// Ended is called for each semaphore of a lease that ended. reason is released, expired, broken, deleted or
	// EndUncollected.
	Ended(of Subject, reason string, held time.Duration)
	// Spent is called with what the budgets of a semaphore are charged.
	Spent(of Subject, spending semaphore.Spending)
	// Observed is called for the grants of a semaphore with Definition.ObserveOnly. See semaphore.State.OnObserved.
	Observed(of Subject, cause string)
}

// EndUncollected is the reason that a Meter gets for a lease that has ended, in any way, before a poller collected it.
const EndUncollected = "uncollected"

// Subject is the semaphore of an event that a Meter gets.
type Subject struct {
	Name string
	// Template is the pattern of the semaphore's template, or "" if it has none.
	Template string
	// Further says that the previous call was about the same request or lease, at another of its semaphores.
	Further bool
	// Kinds tells whether Name comes and goes, or may be personal. Asking costs a lookup that most events do not need.
	// A Meter may ask only during the call that gave it the Subject.
	Kinds interface {
		KindOf(name string) semaphore.NameKind
	}
}

func (l *leader) subjectOf(name string) Subject {
	return Subject{Name: name, Template: l.state.TemplateOf(name), Kinds: l.state}
}

func (l *leader) reportObserved(name, cause string) {
	if l.cfg.Meter != nil {
		l.cfg.Meter.Observed(l.subjectOf(name), cause)
	}
}
