package limiter

import (
	"cmp"
	"context"
	"errors"

	"github.com/permitd/permitd/server/client"
)

// Balances returns what a user has left, by budget. A Rate is the budget "requests". Balances charges nothing, and may
// have one Call with the user's plan. [Limiter.Refuse] answers its errors.
//
// In an outage, the error matches client.ErrUnavailable. With FailOpen, there are no budgets instead.
func (l *Limiter) Balances(ctx context.Context, user string, call ...Call) (map[string]client.Balance, error) {
	semaphore, err := l.semaphoreOf(user)
	if err != nil {
		return nil, err
	}
	request := l.freeRequestFor(callOf(call))
	request.Peek = true
	peeked, err := l.consume(ctx, semaphore, request)
	if errors.Is(err, client.ErrUnknownSemaphore) && l.options.Concurrency > 0 { // The limiter has no rate.
		return nil, nil
	}
	return peeked.Budgets, l.unlessFailingOpen(err)
}

// Reset gives a user the whole rate back, as after a correct password. It may have one Call with the user's plan.
// [Limiter.Refuse] answers its errors.
//
// Under an operator's rate, Reset needs a token with the scopes read and operate. Without one, or if another caller's
// rate is in force, the balance stands. That is logged once and is no error, so that no new rate makes logins fail.
//
// In an outage, the error matches client.ErrUnavailable. With FailOpen, Reset does nothing instead.
func (l *Limiter) Reset(ctx context.Context, user string, call ...Call) error {
	semaphore, err := l.semaphoreOf(user)
	if err != nil {
		return err
	}
	request := l.freeRequestFor(callOf(call))
	request.Refill = true
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	err = l.ask(ctx, cancel, request, func(r client.Request) error {
		if r.Rate == "" {
			return l.refillOperatorsRates(ctx, semaphore)
		}
		_, err := l.client.Consume(ctx, semaphore, r)
		if errors.Is(err, client.ErrLimitMismatch) {
			return l.refillOperatorsRates(ctx, semaphore)
		}
		return err
	})
	p, isProblem := errors.AsType[*client.Problem](err)
	if err == errOtherRate || (isProblem && (p.Kind == client.KindForbidden || p.Kind == client.KindUpgradeRequired)) {
		l.warnOnce("a limiter cannot reset a user, whose balance stands", "error", err)
		return nil
	}
	return l.unlessFailingOpen(err)
}

// freeRequestFor is requestFor without a cost and a wait.
func (l *Limiter) freeRequestFor(call Call) client.Request {
	request := l.requestFor(call)
	request.Cost = nil
	request.Wait = client.NoWait
	return request
}

var errOtherRate = errors.New("another caller's rate is in force")

// refillOperatorsRates fills the rates that a template or a declaration gives a semaphore. Its quotas stay as they are.
func (l *Limiter) refillOperatorsRates(ctx context.Context, name string) error {
	s, err := l.client.Semaphore(ctx, name)
	if err != nil {
		return unlessUnknown(err)
	}
	isOperators := s.Declared || s.Status.Template != ""
	if s.Status.Named.Rate != "" {
		return errOtherRate
	}
	for budget, b := range s.Definition.Lists().Budgets {
		if b.Rate == "" || cmp.Or(b.Counts, budget) != requests {
			continue
		}
		if !isOperators {
			return errOtherRate
		}
		if _, err := l.client.Refill(ctx, name, client.Refill{Budget: budget}); err != nil {
			return unlessUnknown(err)
		}
	}
	return nil
}

// unlessUnknown drops the error for a semaphore that does not exist, whose user has spent nothing.
func unlessUnknown(err error) error {
	if errors.Is(err, client.ErrUnknownSemaphore) {
		return nil
	}
	return err
}
