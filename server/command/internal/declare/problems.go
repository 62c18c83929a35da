package declare

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/permitd/permitd/server/client"
)

// Problems is the error that lists what is wrong with a file, each with its line.
type Problems struct {
	// Failure is the first problem that is not the file's fault: the token lacks a right, or the server is unavailable.
	// It may be nil.
	Failure error
	// OnlyLimits is true if the file is valid, and all problems are limits which were not allowed to go down.
	OnlyLimits bool

	file *File
	all  []error
}

func (p *Problems) Error() string { return errors.Join(p.all...).Error() }

// add notes a problem of a semaphore, a template or a policy. The server may have named the field.
func (p *Problems) add(err error, path ...string) {
	if field := problemOf(err).Field; field != "" {
		path = p.file.lines.Extend(path, field)
		// A refusal of one entry of a map has the map as its field, and begins with the entry's key in quotes.
		quoted, _ := strconv.QuotedPrefix(strings.TrimPrefix(problemOf(err).Detail, field+": "))
		if key, err := strconv.Unquote(quoted); err == nil {
			path = append(path, key)
		}
	}
	if p.Failure == nil && isFailure(err) {
		p.Failure = err
	}
	p.all = append(p.all, fmt.Errorf("line %d: %s: %w", p.file.lines.Of(path...), path[1], err))
}

func (p *Problems) orNil() error {
	if len(p.all) == 0 {
		return nil
	}
	return p
}

// invalidError is a problem of the file that was found here, not by the server.
type invalidError struct{ error }

func invalid(format string, args ...any) error { return invalidError{fmt.Errorf(format, args...)} }

// problemOf returns the server's answer in an error, or an empty one.
func problemOf(err error) *client.Problem {
	if p, ok := errors.AsType[*client.Problem](err); ok {
		return p
	}
	return &client.Problem{}
}

// isFailure reports whether an error comes from the token, the network or the server, so that it says nothing about the
// file.
func isFailure(err error) bool {
	if _, ok := errors.AsType[invalidError](err); ok || err == nil {
		return false
	}
	if isProxyRateLimit(err) || problemOf(err).Kind == "too_many_requests" {
		return true
	}
	status := problemOf(err).Status
	tokenRefused := status == http.StatusUnauthorized || status == http.StatusForbidden
	return status < http.StatusBadRequest || tokenRefused || status >= http.StatusBadGateway
}

func isForbidden(err error) bool   { return problemOf(err).Status == http.StatusForbidden }
func isNotFound(err error) bool    { return problemOf(err).Status == http.StatusNotFound }
func isRevMismatch(err error) bool { return problemOf(err).Kind == "rev_mismatch" }

// isUnknownName reports whether permitd has looked for a name in vain. Other answers with 404 may be the fault of a
// proxy.
func isUnknownName(err error) bool { return strings.HasPrefix(problemOf(err).Kind, "unknown_") }
