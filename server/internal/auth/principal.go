// Package auth says who a token belongs to and what it allows. A token is an entry of the tokens file, or is signed
// with the cluster's secret. Refusals are *engine.Error of the kinds unauthenticated and forbidden.
package auth

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
)

// Scopes say what a token allows, and what a request needs.
const (
	// ScopeLease allows taking permits.
	ScopeLease = "lease"
	// ScopeOperate allows declaring, changing and deleting, and breaking leases.
	ScopeOperate = "operate"
	// ScopeRead allows reading.
	ScopeRead = "read"
	// ScopeHolder marks requests that need the lease string, but no token.
	ScopeHolder = ""
	// ScopeNone marks requests that need no token.
	ScopeNone = "none"
)

var allScopes = []string{ScopeLease, ScopeOperate, ScopeRead}

// PriorityMax is the highest priority of a request, and its negative the lowest.
const PriorityMax = 100

// Principal is the user behind a request, with the rights of its token.
type Principal struct {
	Name   string   `json:"name"`
	Scopes []string `json:"scopes"`
	// Semaphores has the patterns of the semaphores that the principal may use. Nil allows all.
	Semaphores  []string `json:"semaphores,omitempty"`
	PriorityMax int      `json:"priority_max"`
	// Address is the address of the client, in a forwarded request.
	Address string `json:"address,omitempty"`
	// For has the method and URI of a forwarded request. The signature is valid only for that request.
	For string `json:"for,omitempty"`

	// The next four fields belong to a signed token. A token that was issued by release 0.3 has only Expires.

	// Expires is a time on the leader's clock, which stands still during downtime and goes back in a restore.
	Expires time.Duration `json:"expires,omitempty"`
	// Until is the same time on the wall clock, in Unix milliseconds.
	Until int64 `json:"until,omitempty"`
	// Issuer is the user of the tokens file who issued this token, directly or through a chain of signed tokens.
	Issuer string `json:"issuer,omitempty"`
	// Realm is the user who chose Name, if that user's token is limited to some semaphores. It is a namespace for
	// idempotency keys, so that such a user cannot get at another's leases by choosing the same Name.
	Realm string `json:"realm,omitempty"`

	// secretID identifies the secret that signed the token.
	secretID string
	// hash is the hash of the token in the file. It is zero if the principal comes from elsewhere.
	hash [sha256.Size]byte
}

var (
	// Everyone is the principal of all requests where there are no tokens.
	Everyone = &Principal{Name: "anonymous", Scopes: allScopes, PriorityMax: PriorityMax}
	// Nobody is the principal of requests without a token where tokens are needed. With a lease string it can renew and
	// release.
	Nobody = &Principal{Name: "anonymous"}
)

// IsGuest reports whether the principal has a signed token without the scope operate, as a web page gets. Every signed
// token has Expires, and no entry of the tokens file has.
func (p *Principal) IsGuest() bool { return p.Expires != 0 && !slices.Contains(p.Scopes, ScopeOperate) }

// VisibleHolder returns a holder's name as the principal may see it. A search must compare with that name, or a match
// would give away an address.
func (p *Principal) VisibleHolder(name string) string {
	if p.IsGuest() {
		return WithoutAddresses(name)
	}
	return name
}

// addressOfHolder matches what may be the end of a default holder name, such as anna@203.0.113.7 or ben@fe80::1%eth0.
var addressOfHolder = regexp.MustCompile(`@[\w:.]+(%[\w.-]+)?`)

// WithoutAddresses cuts the IP addresses off the default holder names in a text.
func WithoutAddresses(text string) string {
	if !strings.Contains(text, "@") {
		return text
	}
	return addressOfHolder.ReplaceAllStringFunc(text, func(match string) string {
		// A full stop or a colon of the sentence may follow, but an address can end with colons too.
		for _, punctuation := range []string{".", "", ":"} {
			address, found := strings.CutSuffix(match[1:], punctuation)
			if _, err := netip.ParseAddr(address); found && err == nil {
				return punctuation
			}
		}
		return match
	})
}

// May refuses a request for which the principal does not have the scope.
func (p *Principal) May(scope string) error {
	if scope == ScopeHolder || slices.Contains(p.Scopes, scope) {
		return nil
	}
	return forbidden(
		"the token of %s does not have the scope %s; ask an operator for a token that also has the scope %[2]s",
		p.Name, scope)
}

// MayUse refuses semaphores that the token is not for.
func (p *Principal) MayUse(semaphoreName string) error {
	if p.Sees(semaphoreName) {
		return nil
	}
	return forbidden(
		"the token of %s is not for the semaphore %s; ask an operator for a token that also covers it",
		p.Name, semaphoreName)
}

// Sees reports whether the token is for a semaphore. Lists leave out the others.
func (p *Principal) Sees(semaphoreName string) bool {
	matches := func(pattern string) bool { return semaphore.Matches(pattern, semaphoreName) }
	return p.Semaphores == nil || slices.ContainsFunc(p.Semaphores, matches)
}

// SeesSome reports whether the token is for at least one of the names that a pattern can match.
func (p *Principal) SeesSome(pattern string) bool {
	overlaps := func(own string) bool { return semaphore.PatternsOverlap(own, pattern) }
	return p.Semaphores == nil || slices.ContainsFunc(p.Semaphores, overlaps)
}

// MayAcquire refuses a request for permits that the token does not allow.
func (p *Principal) MayAcquire(wants []engine.Want) error {
	err := p.May(ScopeLease)
	for _, want := range wants {
		err = cmp.Or(err, p.MayUse(want.Semaphore))
	}
	return err
}

// MayEnd refuses to end a lease early unless the token is for all semaphores of that lease.
func (p *Principal) MayEnd(l *semaphore.Lease) error {
	for _, permits := range l.Permits {
		if !p.Sees(permits.Semaphore) {
			return forbidden(
				"the lease %s also has permits of a semaphore that the token of %s is not for; use a token for all of them",
				l.ID, p.Name)
		}
	}
	return nil
}

// MayUseAll refuses patterns that can match a semaphore which the token is not for. Nil stands for all semaphores.
func (p *Principal) MayUseAll(patterns []string) (err error) {
	if patterns == nil && p.Semaphores != nil {
		return forbidden(
			"the token of %s is limited to some semaphores, and this needs access to all; use a token that was made without --semaphores",
			p.Name)
	}
	for _, pattern := range patterns {
		// The pattern is treated as a name, so only a * in the token's own patterns matches its *.
		err = cmp.Or(err, p.MayUse(pattern))
	}
	return err
}

// mayDelegate refuses a token that allows more than the principal's own.
func (p *Principal) mayDelegate(other *Principal) error {
	for _, scope := range other.Scopes {
		if err := p.May(scope); err != nil {
			return err
		}
	}
	if other.PriorityMax > p.PriorityMax {
		return forbidden("the token of %s allows priorities up to %d; raise its priority_max in the tokens file",
			p.Name, p.PriorityMax)
	}
	return p.MayUseAll(other.Semaphores)
}

// lineSeparators are allowed in a principal's name, because a tokens file that an earlier release accepted must still
// load.
var lineSeparators = strings.NewReplacer("\u2028", " ", "\u2029", " ")

// Check validates a principal from the tokens file or from a request for a token.
func (p *Principal) Check() error {
	unknownScope := func(scope string) bool { return !slices.Contains(allScopes, scope) }
	emptyList := p.Semaphores != nil && len(p.Semaphores) == 0
	switch {
	case p.Name == "" || len(p.Name) > 128 || !Plain(lineSeparators.Replace(p.Name)):
		return &fieldError{"name", "a line of 1 to 128 bytes"}
	case len(p.Scopes) == 0 || slices.ContainsFunc(p.Scopes, unknownScope):
		return &fieldError{"scopes", "one or more of lease, operate, read"}
	case emptyList || len(p.Semaphores) > 100 || slices.Contains(p.Semaphores, ""):
		return &fieldError{"semaphores", `1 to 100 names; "*" stands for any text. Leave it out for a token for all`}
	case p.PriorityMax < -PriorityMax || p.PriorityMax > PriorityMax:
		return &fieldError{"priority_max", fmt.Sprintf("from %d to %d", -PriorityMax, PriorityMax)}
	}
	return nil
}

// fieldError says that a field of a token has an invalid value. want describes the valid values.
type fieldError struct{ field, want string }

func (e *fieldError) Error() string { return e.field + " must be " + e.want }

// Plain reports whether text is safe to show on one line: it is valid UTF-8 without control characters.
func Plain(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, semaphore.IsControl)
}

func forbidden(format string, args ...any) error {
	return &engine.Error{Kind: "forbidden", Detail: fmt.Sprintf(format, args...)}
}

func unauthenticated(detail string) error {
	return &engine.Error{Kind: "unauthenticated", Detail: detail}
}
