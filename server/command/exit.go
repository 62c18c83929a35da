package command

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/permitd/permitd/server/client"
)

// The exit codes follow sysexits.h, and the last two follow the shell.
const (
	// exitUsage means that the command line or the request is invalid.
	exitUsage = 64
	// exitData means that the content of a file is invalid.
	exitData = 65
	// exitUnavailable means that no server answers, or that it has no quorum.
	exitUnavailable = 69
	exitInternal    = 70
	// exitNoPermit means that no permit was free in time. Trying again may help.
	exitNoPermit = 75
	// exitForbidden means that the token or a policy does not allow the request.
	exitForbidden = 77
	// exitConfiguration means that a setting is wrong. Trying again will not help.
	exitConfiguration = 78
	// exitLost means that the lease has ended.
	exitLost      = 79
	exitCannotRun = 126
	exitNotFound  = 127
)

// exitError is an error that says how the process ends.
type exitError struct {
	code int
	// err is nil if no message is printed.
	err error
}

func (e *exitError) Error() string {
	if e.err == nil {
		return ""
	}
	return e.err.Error()
}

func (e *exitError) Unwrap() error { return e.err }

// exitCode returns the exit code for an error. An error without a code is a mistake in the command line.
func exitCode(err error) int {
	if e, ok := errors.AsType[*exitError](err); ok {
		return e.code
	}
	return exitUsage
}

// misconfigured is an error that trying again will not cure.
func misconfigured(format string, args ...any) error {
	return &exitError{exitConfiguration, fmt.Errorf(format, args...)}
}

// withExitCode gives the error of a request its exit code, unless it is nil or has one.
func withExitCode(err error) error {
	if err == nil {
		return nil
	}
	if _, ok := errors.AsType[*exitError](err); ok {
		return err
	}
	if _, ok := errors.AsType[*client.LostError](err); ok {
		return &exitError{exitLost, err}
	}
	p, ok := errors.AsType[*client.Problem](err)
	if !ok {
		return &exitError{exitUnavailable, err}
	}
	code := exitUsage
	switch {
	case p.Status == http.StatusLocked, p.Status == http.StatusTooManyRequests, p.Kind == "superseded":
		code = exitNoPermit
	case p.Status == http.StatusUnauthorized, p.Status == http.StatusForbidden:
		code = exitForbidden
	case p.Status == http.StatusGone:
		code = exitLost
	case p.Kind == "limit_mismatch":
		code = exitConfiguration
	case p.Kind == "invalid_module":
		code = exitData
	case p.Status == http.StatusInternalServerError:
		code = exitInternal
	case p.Status >= http.StatusBadGateway:
		code = exitUnavailable
	}
	return &exitError{code, err}
}
