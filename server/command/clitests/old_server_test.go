package clitests

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/server/command/internal/cli"
)

// serveAsOldRelease plays a server that announces no feature, knows no cost, and has no route but those of holders.
func serveAsOldRelease(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	switch {
	case r.URL.Path == "/v1/ws":
		if ws, err := new(websocket.Upgrader).Upgrade(w, r, nil); err == nil {
			_ = ws.WriteJSON(map[string]string{"type": "welcome"}) // The command shows a failure.
			_ = ws.Close()
		}
	case strings.Contains(string(body), `"cost"`):
		answerWithProblem(w, 400, `{"kind":"bad_request","field":"cost","detail":"unknown field \"cost\""}`)
	case strings.HasSuffix(r.URL.Path, "/acquire"):
		_, _ = io.WriteString(w, `{"id":"a","lease":"a.b"}`)
	default:
		answerWithProblem(w, 404, `{"kind":"not_found","detail":"path not found"}`)
	}
}

func TestCommandsSayWhenTheServerIsTooOld(t *testing.T) {
	t.Parallel()
	old := httptest.NewServer(http.HandlerFunc(serveAsOldRelease))
	defer old.Close()
	const tooOld = "the server is too old for this library"
	for line, want := range map[string]string{
		"consume api --rate 5/m":      "upgrade_required: " + tooOld + ": it needs permitd 0.25 or later",
		"acquire api --cost tokens=9": "upgrade_required: " + tooOld + `: it does not know the field "cost"`,
		"refill api":                  tooOld,
		"topup api tokens 5":          tooOld,
		"balances api":                tooOld,
		"why":                         tooOld,
		"backup -":                    tooOld,
	} {
		expectAt(t, old.URL, line, cli.ExitUsage, want)
	}
}

func TestUpgradeStatusShowsAnOlderFormat(t *testing.T) {
	t.Parallel()
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		expectEqual(t, "the request", r.Method+" "+r.URL.Path, "GET /v1/upgrade")
		_, _ = io.WriteString(w, `{"format":5,"newest":6}`)
	}))
	defer old.Close()
	got := mustRun(t, "upgrade", "status", "--url", old.URL)
	expectEqual(t, "the output", got, "storage format 5; the newest is 6\n")
}
