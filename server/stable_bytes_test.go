package server

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/auth"
)

// One cluster can have servers built with Go 1.26 and with Go 1.27, whose encoding/json writes invalid UTF-8
// differently.
func TestSignedStringsAndStoredEventsAreTheSameWithEveryGo(t *testing.T) {
	t.Parallel()
	// The name has an invalid byte, the replacement character U+FFFD, and characters that JSON may escape.
	const unusual, want = "a\xff\ufffd<ü\u2028", `"a\ufffd\ufffd\u003cü\u2028"`
	s := serve(t)

	signed, err := s.Auth().Sign(&auth.Principal{Name: unusual}, "forward")
	testenv.NoError(t, err)
	s.expectStatus(201, "PUT", "/v1/semaphores/a%EF%BF%BD", "limit=1") // This name ends in U+FFFD.

	wantSigned := `{"name":` + want + `,"scopes":null,"priority_max":0}`
	if !strings.Contains(signed, base64.RawURLEncoding.EncodeToString([]byte(wantSigned))+".") {
		t.Errorf("got the signed string %s, want that of %s", signed, wantSigned)
	}

	// The declaration is one of the first two records of the audit log. This Change only reads them.
	testenv.AwaitEqual(t, "a stored event escapes U+FFFD", true, func() (found bool) {
		err := s.Engine().Change(t.Context(), func(read func(string) string) ([]engine.Entry, error) {
			found = strings.Contains(read(engine.ActsPrefix+"0")+read(engine.ActsPrefix+"1"), `"a\ufffd"`)
			return nil, nil
		})
		return found && err == nil
	})
}
