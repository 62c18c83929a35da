package auth

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine"
)

const (
	signedPrefix   = "permitd1."
	signedBytesMax = 8 << 10
)

// Authority checks and signs tokens. It is safe for concurrent use. A token is either an entry of the tokens file, or a
// signed token: a Principal as JSON with a signature, which a user has issued and which expires.
type Authority struct {
	// Tokens says who may do what. Default: everybody may do everything.
	Tokens *Tokens
	// Engine has the signing secret and the leader's clock.
	Engine *engine.Engine
}

// Changes returns a channel that is closed when the tokens file is replaced. It returns nil if there is no file.
func (a *Authority) Changes() <-chan struct{} { return a.Tokens.changes() }

// PrincipalOf authenticates a token, and returns the principal that it belongs to.
func (a *Authority) PrincipalOf(token string) (*Principal, error) {
	if a.Tokens == nil {
		return Everyone, nil
	}
	// An empty token would be refused below too, but with a less helpful message.
	if token == "" {
		return nil, unauthenticated(
			"a token is needed: Authorization: Bearer TOKEN; for the command line PERMITD_TOKEN or --token-file")
	}
	if strings.HasPrefix(token, signedPrefix) && Fits(token) {
		return a.Verify(token, "token")
	}
	if who := a.Tokens.find(sha256.Sum256([]byte(token))); who != nil {
		return who, nil
	}
	return nil, unauthenticated("unknown token")
}

// CheckExpiryAndRevocation is CheckRevocation, but also refuses a token that has expired since it was authenticated. It
// is for new requests on an open connection, and for streams that read.
func (a *Authority) CheckExpiryAndRevocation(who *Principal) (*Principal, error) {
	if a.timeToExpiry(who) < 0 {
		return nil, unauthenticated("the token has expired")
	}
	return a.CheckRevocation(who)
}

// timeToExpiry returns the time until a token expires, by the leader's clock or the wall clock, whichever is earlier.
func (a *Authority) timeToExpiry(who *Principal) time.Duration {
	left := engine.Never
	if who.Expires > 0 {
		left = who.Expires - a.Engine.Clock()
	}
	if who.Until > 0 {
		left = min(left, time.Until(time.UnixMilli(who.Until)))
	}
	return left
}

// CheckRevocation refuses a token that was revoked since it was authenticated. Otherwise it returns the principal with
// its current rights, which a new tokens file may have changed.
//
// It ignores expiry. It is for requests that wait or hold permits, which may take longer than their token is valid.
func (a *Authority) CheckRevocation(who *Principal) (*Principal, error) {
	switch {
	case who.hash != [sha256.Size]byte{}: // The token is an entry of the tokens file.
		who = a.Tokens.find(who.hash)
		if who == nil {
			return nil, unauthenticated("the token was revoked")
		}
	case who.secretID != "" && who.secretID != a.secretID():
		return nil, unauthenticated("the token was revoked: the signing secret was replaced")
	case who.For != "":
		// The server that forwarded this request has the original token, and checks it.
	case who.Issuer != "" && !a.issuerStillAllows(who):
		return nil, unauthenticated(
			"the token was revoked: no entry of its issuer in the tokens file allows it any more")
	}
	return who, nil
}

// issuerStillAllows reports whether some entry of a signed token's issuer could issue that token now.
func (a *Authority) issuerStillAllows(who *Principal) bool {
	allows := func(entry *Principal) bool { return a.mayIssue(entry, who) == nil }
	return slices.ContainsFunc(a.Tokens.entriesOf(who.Issuer), allows)
}

// StillAcquires refuses a waiting request for permits if its token was revoked, or no longer allows wants.
func (a *Authority) StillAcquires(who *Principal, wants []engine.Want) error {
	current, err := a.CheckRevocation(who)
	if err != nil {
		return err
	}
	return current.MayAcquire(wants)
}

// Credential returns what the token of p depends on, for Authority.MayStay. That is the user of the tokens file who
// owns or has issued the token, and for a signed token a line with the ID of the secret. It is "" without a token.
func (p *Principal) Credential() string {
	switch {
	case p.secretID != "":
		return fmt.Sprintf("%s\n%x", p.Issuer, p.secretID)
	case p.hash != [sha256.Size]byte{}:
		return p.Name
	}
	return ""
}

// MayStay reports whether a request with this credential may stay in the queue between two polls. It asks for any entry
// of the credential's user, and not for the token itself, so that a poller keeps its place while its token is replaced.
func (a *Authority) MayStay(credential string, semaphores []string) bool {
	user, secretID, signed := strings.Cut(credential, "\n")
	if signed && secretID != fmt.Sprintf("%x", a.secretID()) {
		return false
	}
	if a.Tokens == nil || user == "" { // The oldest signed tokens name no issuer.
		return true
	}
	return slices.ContainsFunc(a.Tokens.entriesOf(user), func(entry *Principal) bool {
		return entry.May(ScopeLease) == nil && entry.MayUseAll(semaphores) == nil
	})
}

// StillReads refuses a stream whose token has expired, was revoked, or may no longer read all that the patterns match.
// Nil patterns stand for all semaphores.
func (a *Authority) StillReads(who *Principal, patterns []string) error {
	current, err := a.CheckExpiryAndRevocation(who)
	if err != nil {
		return err
	}
	return cmp.Or(current.May(ScopeRead), current.MayUseAll(patterns))
}

// secretID identifies the current signing secret without revealing it.
func (a *Authority) secretID() string { return string(a.Engine.Sign("server secret id", nil)) }

// Issue signs a token with the name and the rights of subject. The token is valid for ttl, but no longer than the
// issuer's own token.
func (a *Authority) Issue(
	issuer *Principal, subject Principal, ttl time.Duration,
) (token string, valid time.Duration, err error) {
	valid = min(ttl, a.timeToExpiry(issuer))
	subject.Expires = max(1, a.Engine.Clock()+valid) // 0 would mean that the token never expires.
	subject.Until = time.Now().Add(valid).UnixMilli()
	subject.Issuer, subject.Realm = issuer.Issuer, issuer.Realm
	// An issuer without an expiry is an entry of the tokens file, and so begins the chain of issuers.
	if issuer.Expires == 0 {
		subject.Issuer = issuer.Name
	}
	// If an issuer that is limited to some semaphores chooses another name, the token gets a realm, which keeps its
	// idempotency keys apart.
	if issuer.Semaphores != nil && subject.Name != issuer.Name {
		subject.Realm = cmp.Or(issuer.Realm, issuer.Name)
	}
	if err := a.mayIssue(issuer, &subject); err != nil {
		return "", 0, err
	}
	token, err = a.Sign(&subject, "token")
	if !Fits(token) {
		return "", 0, &engine.Error{
			Kind:   "invalid",
			Field:  "semaphores",
			Detail: "the token would be too long; name fewer semaphores, or use patterns",
		}
	}
	return token, valid, err
}

// mayIssue refuses a subject that has more rights than issuer. It also keeps an issuer that is limited to some
// semaphores from impersonating another user of the tokens file.
func (a *Authority) mayIssue(issuer, subject *Principal) error {
	restricted := subject.Realm != "" || (issuer.Semaphores != nil && subject.Name != issuer.Name)
	if restricted && a.Tokens.entriesOf(subject.Name) != nil {
		return forbidden(
			"%s is a user of the tokens file, and the token of %s is limited to some semaphores; choose another name",
			subject.Name, issuer.Name)
	}
	return issuer.mayDelegate(subject)
}

// Sign returns a string that proves the principal to every server, without being stored. A string that was signed for
// one purpose is not accepted for another.
func (a *Authority) Sign(who *Principal, purpose string) (string, error) {
	text, err := json.Marshal(who)
	if err != nil {
		return "", err
	}
	signature := a.Engine.Sign("server "+purpose, text)
	if signature == nil {
		return "", engine.ErrNoLeader
	}
	encode := base64.RawURLEncoding.EncodeToString
	return signedPrefix + encode(text) + "." + encode(signature), nil
}

// Fits reports whether a string that Sign has made is short enough for a token.
// The signature of a forwarded request has the same limit.
func Fits(signed string) bool { return len(signed) <= signedBytesMax }

// SemaphoresHash returns a hash of the principal's list of semaphores, for Authority.SemaphoresByHash.
func (p *Principal) SemaphoresHash() string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%+q", p.Semaphores)))
}

// SemaphoresByHash returns the list of semaphores with this hash from a user's entries in the tokens file, or nil.
func (a *Authority) SemaphoresByHash(user, hash string) []string {
	for _, entry := range a.Tokens.entriesOf(user) {
		if entry.SemaphoresHash() == hash {
			return entry.Semaphores
		}
	}
	return nil
}

// Verify returns the principal in a string from Sign. The error is engine.ErrNoLeader while this server cannot tell.
func (a *Authority) Verify(signed, purpose string) (*Principal, error) {
	// The ID is read before the signature is checked, because the secret may be replaced meanwhile.
	who := &Principal{secretID: a.secretID()}
	encodedText, encodedSignature, _ := strings.Cut(strings.TrimPrefix(signed, signedPrefix), ".")
	text, textErr := base64.RawURLEncoding.DecodeString(encodedText)
	signature, signatureErr := base64.RawURLEncoding.DecodeString(encodedSignature)
	// The check of signatureErr is a second guard, because the signature is compared afterwards.
	if textErr != nil || signatureErr != nil {
		return nil, unauthenticated("unknown token")
	}
	valid, err := a.Engine.Verify("server "+purpose, text, signature)
	if err != nil {
		return nil, err
	}
	if !valid || json.Unmarshal(text, who) != nil {
		return nil, unauthenticated("unknown token: it is from another cluster, or the signing secret was replaced")
	}
	return a.CheckExpiryAndRevocation(who)
}
