package quorumtest

import "sync"

// Pipeline helps a test's connection to be a quorum.Sender. It lets writes travel side by side, and arrive in order.
// The zero value is ready for use.
type Pipeline struct {
	passed chan struct{} // passed is closed when the newest write has been delivered or has failed.
}

// InOrder calls deliver once the write before has been delivered or has failed, and returns the result.
type InOrder func(deliver func() error) error

// Go runs write on a goroutine of its own, and returns a function that waits for its result.
func (p *Pipeline) Go(write func(InOrder) error) (await func() error) {
	before, passed, answer := p.passed, make(chan struct{}), make(chan error, 1)
	p.passed = passed
	pass := sync.OnceFunc(func() { close(passed) })
	go func() {
		defer pass()
		answer <- write(func(deliver func() error) error {
			defer pass()
			if before != nil {
				<-before
			}
			return deliver()
		})
	}()
	return func() error { return <-answer }
}
