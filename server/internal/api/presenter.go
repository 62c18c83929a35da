package api

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/monitor"
	"github.com/permitd/permitd/server/internal/params"
)

// PresenterConfig is what a Presenter needs. All fields are required.
type PresenterConfig struct {
	Engine  *engine.Engine
	Auth    *auth.Authority
	Denials *monitor.Denials
	// Ready returns why the server cannot grant permits now, or nil if it can. It must not wait.
	Ready func() error
	// Log gets the causes of internal errors.
	Log *slog.Logger
}

// Presenter makes the answers that depend on the server's state, such as the reason why there is no leader. It is safe
// for concurrent use. Its methods may call the engine, so they must not run in a callback of the engine.
type Presenter struct {
	engine  *engine.Engine
	auth    *auth.Authority
	denials *monitor.Denials
	ready   func() error
	log     *slog.Logger
}

// NewPresenter returns a Presenter for one server.
func NewPresenter(cfg PresenterConfig) *Presenter {
	return &Presenter{engine: cfg.Engine, auth: cfg.Auth, denials: cfg.Denials, ready: cfg.Ready, log: cfg.Log}
}

// ProblemOf maps every error to what a client sees of it. Unknown errors are internal, and only the log has their text.
func (pr *Presenter) ProblemOf(err error) *Problem {
	if p, ok := errors.AsType[*Problem](err); ok {
		return p
	}
	e, ok := errors.AsType[*engine.Error](err)
	if ok && (e.Kind == semaphore.ErrInvalid.Kind || (e.Kind != KindInternal && StatusOf(e.Kind) != 0)) {
		return problemOfEngine(e)
	}
	if e, ok := errors.AsType[*params.Error](err); ok {
		return BadRequest(e.Field, "%s", e.Detail)
	}
	if e, ok := errors.AsType[*policies.Refusal](err); ok {
		p := NewProblem(KindInvalidModule, "%s", e.Error())
		p.Refusal = e
		return p
	}
	switch {
	case errors.Is(err, engine.ErrClosed):
		return NewProblem(KindDraining, "this server is shutting down; retry")
	case errors.Is(err, engine.ErrNoLeader), errors.Is(err, engine.ErrNotLeader):
		return pr.NoLeader()
	}
	p := NewProblem(KindInternal, "internal server error; the log has the cause under this request_id")
	if errors.Is(err, policies.ErrCompilerStart) {
		p.Detail = policies.ErrCompilerStart.Error() // The output of the process is only for the log.
	}
	p.cause = err
	return p
}

// NoLeader returns a problem that explains why there is no leader. Without a quorum, it has each node's error.
func (pr *Presenter) NoLeader() *Problem {
	up := 0
	nodes := pr.engine.Nodes()
	for _, n := range nodes {
		if n.State == quorum.NodeUp {
			up++
		}
	}
	kind := KindNoLeader
	if up <= len(nodes)/2 {
		kind = KindQuorumUnavailable
	}
	if err := pr.ready(); err != nil {
		return NewProblem(kind, "%v", err)
	}
	return NewProblem(kind, "the leader has just changed; retry")
}

// MessageOf returns the message about an event of the engine, for hold streams and the lease channel. id is that of the
// lease.
func (pr *Presenter) MessageOf(e *engine.Event, ref, id string) any {
	switch {
	case e.Waiting != nil:
		return waitingOf(ref, e.Waiting)
	case e.Granted != nil:
		return GrantedMessage{Type: TypeGranted, Ref: ref, Grant: GrantOf(e.Granted)}
	case e.Revoked != nil:
		return RevokedMessage{
			Type:       TypeRevoked,
			ID:         id,
			Detail:     e.Revoked.RevokeReason,
			ValidityMS: e.Revoked.Validity.Milliseconds(),
			ClockMS:    e.Revoked.Clock.Milliseconds(),
		}
	case e.Renewed != nil && e.Renewed.Final:
		return RenewedOf(TypeExpiring, "", id, e.Renewed)
	case e.Renewed != nil:
		return RenewedOf(TypeRenewed, "", id, e.Renewed)
	case e.Refused != nil:
		return RefusedMessage{Type: TypeRefused, Ref: ref, Problem: NoPermit(e.Refused)}
	case e.Failed != nil:
		return pr.RefusalOf(ref, e.Failed)
	}
	return LostMessage{Type: TypeLost, ID: id, Reason: e.Lost, Detail: e.Reason}
}

// RefusalOf returns the message about an error. Its type is "error" if the client's message was invalid, and otherwise
// "refused".
func (pr *Presenter) RefusalOf(ref string, err error) any {
	p := pr.ProblemOf(err)
	if p.Kind == KindInternal {
		pr.log.Error("request failed", "error", p.Unwrap())
	}
	if p.Kind == KindBadRequest {
		return ErrorMessage{Type: TypeError, Ref: ref, Kind: p.Kind, Detail: p.Detail, Field: p.Field}
	}
	return RefusedMessage{Type: TypeRefused, Ref: ref, Problem: p}
}

// WithDenials adds what the engine does not know of a semaphore: whether it denies everybody.
func (pr *Presenter) WithDenials(v Semaphore) Semaphore {
	v.Status.DeniesEverybody = pr.denials.DeniesEverybody(cmp.Or(v.Status.Template, v.Name))
	return v
}

// DetailedSemaphoreOf converts a semaphore that is read by itself, and not as part of a list.
func (pr *Presenter) DetailedSemaphoreOf(found *engine.Semaphore) Semaphore {
	v := pr.WithDenials(SemaphoreOf(found))
	v.Status.BlockedAt = found.Status.Obstacle.Semaphore
	return v
}

// GrantText is a grant for scripts: the lease string, and for a request with any also a space and the semaphore.
func GrantText(l *engine.Lease, withAny bool) string {
	if withAny {
		return l.Secret + " " + l.Permits[0].Semaphore
	}
	return l.Secret
}

// TextLine is like MessageOf, but for scripts: one word and its value. withAny says that the request has any.
func (pr *Presenter) TextLine(e *engine.Event, withAny bool) string {
	switch {
	case e.Waiting != nil:
		return fmt.Sprintf("waiting %d\n", e.Waiting.Ahead)
	case e.Granted != nil:
		return fmt.Sprintf("granted %s\n", GrantText(e.Granted, withAny))
	case e.Revoked != nil:
		return fmt.Sprintf("revoked %d\n", e.Revoked.Validity.Milliseconds())
	case e.Renewed != nil && e.Renewed.Final:
		return fmt.Sprintf("expiring %d\n", e.Renewed.Validity.Milliseconds())
	case e.Renewed != nil:
		return fmt.Sprintf("renewed %d\n", e.Renewed.Validity.Milliseconds())
	case e.Refused != nil:
		return fmt.Sprintf("refused %v\n", NoPermit(e.Refused))
	case e.Failed != nil:
		return fmt.Sprintf("refused %v\n", pr.ProblemOf(e.Failed))
	}
	return fmt.Sprintf("lost %s\n", e.Lost)
}
