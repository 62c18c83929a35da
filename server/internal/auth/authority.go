package auth

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine"
)

const (
	signedPrefix = "permitd1."
	signedMax    = 8 << 10 // bytes of a signed token
)

// Authority checks and signs tokens. Safe for concurrent use.
type Authority struct {
	Tokens *Tokens        // nil: everybody may do everything
	Engine *engine.Engine // has the secret and the clock
}

// Changes returns a channel that is closed when the tokens file is replaced; nil where there is none.
func (a *Authority) Changes() <-chan struct{} { return a.Tokens.changes() }

// PrincipalOf returns whose token this is.
func (a *Authority) PrincipalOf(token string) (*Principal, error) {
	if a.Tokens == nil {
		return Everyone, nil
	}
	if token == "" {
		return nil, unauthenticated("a token is needed: Authorization: Bearer TOKEN; for the command line PERMITD_TOKEN or --token-file")
	}
	if strings.HasPrefix(token, signedPrefix) {
		return a.Verify(token, "token")
	}
	if who := a.Tokens.find(sha256.Sum256([]byte(token))); who != nil {
		return who, nil
	}
	return nil, unauthenticated("unknown token")
}

// Again returns what a principal may do now. Its token may have been changed or revoked meanwhile, or has expired.
func (a *Authority) Again(who *Principal) (*Principal, error) {
	if a.remaining(who) < 0 {
		return nil, unauthenticated("the token has expired")
	}
	return a.Current(who)
}

// remaining returns the time until a token expires, by the clock that says so first.
func (a *Authority) remaining(who *Principal) time.Duration {
	left := engine.Never
	if who.Expires > 0 {
		left = who.Expires - a.Engine.Clock()
	}
	if who.Until > 0 {
		left = min(left, time.Until(time.UnixMilli(who.Until)))
	}
	return left
}

// Current is Again for requests that wait or hold permits, which outlive the expiry of their token: a line may be
// longer than that.
func (a *Authority) Current(who *Principal) (*Principal, error) {
	switch {
	case who.hash != [sha256.Size]byte{}:
		who = a.Tokens.find(who.hash)
		if who == nil {
			return nil, unauthenticated("the token was revoked")
		}
	case who.secretID != "" && who.secretID != a.secretID():
		return nil, unauthenticated("the token was revoked: the signing secret was replaced")
	case who.For != "": // the replica that has the token checks it
	case who.Issuer != "" && !slices.ContainsFunc(a.Tokens.named(who.Issuer), func(entry *Principal) bool { return a.mayIssue(entry, who) == nil }):
		return nil, unauthenticated("the token was revoked: no entry of its issuer in the tokens file allows it any more")
	}
	return who, nil
}

// StillAcquires refuses a request for permits whose token was revoked, or narrowed so that it does not allow what it
// waits for.
func (a *Authority) StillAcquires(who *Principal, wants []engine.Want) error {
	now, err := a.Current(who)
	if err != nil {
		return err
	}
	return now.MayAcquire(wants)
}

// StillReads refuses a stream whose token has ended, or may no longer read all that the patterns match; nil: all
// semaphores.
func (a *Authority) StillReads(who *Principal, patterns []string) error {
	now, err := a.Again(who)
	if err != nil {
		return err
	}
	return cmp.Or(now.May(ScopeRead), now.MayUseAll(patterns))
}

func (a *Authority) secretID() string { return string(a.Engine.Sign("server secret id", nil)) }

// Issue signs a token with the name and the rights of made. It is valid for ttl, but no longer than the issuer's own.
func (a *Authority) Issue(issuer *Principal, made Principal, ttl time.Duration) (token string, valid time.Duration, err error) {
	valid = min(ttl, a.remaining(issuer))
	made.Expires = max(1, a.Engine.Clock()+valid)
	made.Until = time.Now().Add(valid).UnixMilli()
	made.Issuer, made.Realm = issuer.Issuer, issuer.Realm
	if issuer.Expires == 0 {
		made.Issuer = issuer.Name
	}
	// Release 0.3 ignores realms: a key that is repeated at one of its servers would get a second lease.
	if issuer.Semaphores != nil && made.Name != issuer.Name && a.Engine.Format() >= engine.FormatRealms {
		made.Realm = cmp.Or(issuer.Realm, issuer.Name)
	}
	if err := a.mayIssue(issuer, &made); err != nil {
		return "", 0, err
	}
	if token, err = a.Sign(&made, "token"); len(token) > signedMax {
		return "", 0, &engine.Error{Kind: "invalid", Field: "semaphores", Detail: "the token would be too long; name fewer semaphores, or use patterns"}
	}
	return token, valid, err
}

// mayIssue refuses a token that allows more than its issuer's, or by which a restricted issuer would become another
// user of the file.
func (a *Authority) mayIssue(issuer, made *Principal) error {
	restricted := made.Realm != "" || (issuer.Semaphores != nil && made.Name != issuer.Name)
	if restricted && a.Tokens.named(made.Name) != nil {
		return forbidden("%s is a user of the tokens file, and the token of %s is limited to some semaphores; choose another name", made.Name, issuer.Name)
	}
	return issuer.covers(made)
}

// Sign returns a string that proves to every replica who asks, without being stored. A string that was signed for one
// use is not accepted for another.
func (a *Authority) Sign(who *Principal, use string) (string, error) {
	text, err := json.Marshal(who)
	if err != nil {
		return "", err
	}
	signature := a.Engine.Sign("server "+use, text)
	if signature == nil {
		return "", engine.ErrNoLeader
	}
	encode := base64.RawURLEncoding.EncodeToString
	return signedPrefix + encode(text) + "." + encode(signature), nil
}

// Verify returns the principal in a string that Sign has made. The error is engine.ErrNoLeader while this replica
// cannot tell.
func (a *Authority) Verify(signed, use string) (*Principal, error) {
	who := &Principal{secretID: a.secretID()} // first, as the secret may be replaced meanwhile
	encodedText, encodedSignature, _ := strings.Cut(strings.TrimPrefix(signed, signedPrefix), ".")
	text, err1 := base64.RawURLEncoding.DecodeString(encodedText)
	signature, err2 := base64.RawURLEncoding.DecodeString(encodedSignature)
	if len(signed) > signedMax || err1 != nil || err2 != nil {
		return nil, unauthenticated("unknown token")
	}
	valid, err := a.Engine.Verify("server "+use, text, signature)
	if err != nil {
		return nil, err
	}
	if !valid || json.Unmarshal(text, who) != nil {
		return nil, unauthenticated("unknown token: it is from another cluster, or the signing secret was replaced")
	}
	return a.Again(who)
}
