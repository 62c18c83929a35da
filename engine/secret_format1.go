package engine

import (
	"crypto/hmac"
	"crypto/sha256"
	"strings"
)

// isFormat1Lease reports whether text is a lease string that release 0.1 issued. A migrated cluster keeps that
// release's secret. The signature covers the semaphore, which programs of that release always name.
func isFormat1Lease(secret, semaphoreName, text string) bool {
	id, signature, _ := strings.Cut(text, ".")
	h := hmac.New(sha256.New, []byte(secret))
	_, _ = h.Write([]byte(semaphoreName + "\x00" + id)) // never fails
	return semaphoreName != "" && hmac.Equal([]byte(signature), encoding.AppendEncode(nil, h.Sum(nil)[:16]))
}
