package middleware

import (
	"net/http"
	"testing"
	"unicode"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
)

func TestCallersAreNotToldTheCommandsOfOperators(t *testing.T) {
	t.Parallel()
	for detail, want := range map[string]string{
		"db is full; it is paused; `permitd resume` ends a pause": "db is full; it is paused",
		"db is full; wait that long":                              "db is full; wait that long",

		"0 of 1000000 permits of db are in use, 2 requests wait; it is paused":                            "db grants nothing now; it is paused",
		"db has the limit 1000000, and the request takes 2000000 permits; raise it with `permitd resize`": "db cannot grant 2000000 permits to one request",
	} {
		got, _ := new(Limiter).refusalFor(nil, &client.Problem{Status: http.StatusLocked, Kind: "no_permit", Detail: detail})
		if got.detail != want {
			t.Errorf("got %q, want %q", got.detail, want)
		}
	}
}

func TestControlCharactersAreThoseThatTheServerRefuses(t *testing.T) {
	t.Parallel()
	for r := range rune(unicode.MaxRune + 1) {
		if isControl(r) != semaphore.IsControl(r) {
			t.Errorf("isControl(%U) is %v, want %v as in the engine", r, isControl(r), semaphore.IsControl(r))
		}
	}
}
