package conformance

// This file has the scenarios with a server that is not permitd, or is broken.

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine/testenv"
)

func TestAllClientsSurviveAWrongServer(t *testing.T) {
	t.Parallel()
	testenv.Extended(t)
	runScenarios(t, []scenario{
		{"start no work without a lease", 0, refuseGrantWithoutLease},
		{"fail a call whose answer is nested without end", 0, refuseDeepNesting},
		{"report the status of a refusal that is nested without end", native, reportNestedRefusal},
		{"keep only the beginning of a huge refusal", native, boundRefusals},
		{"send no token after a redirect to another server", native, keepTokenAtRedirect},
	})
}

// validGrant returns a valid answer to an acquire. The lease's id is the name of its semaphore.
func validGrant(acquire message) message {
	return message{
		"type": "granted", "ref": acquire["ref"], "id": acquire["semaphore"], "lease": "a.b", "fence": 1,
		"holder": "anna", "clock_ms": time.Now().UnixMilli(), "ttl_ms": 600_000, "validity_ms": 500_000,
		"permits": []message{{"semaphore": acquire["semaphore"], "requested": 1, "weight": 1, "slots": []int{0}}},
	}
}

// answeringServer welcomes each client, and leaves its acquires to a function.
func answeringServer(t *testing.T, answer func(p *peer, acquire message)) (url string) {
	return scriptedServer(t, func(p *peer) {
		p.hasLeader = true
		p.welcome()
		p.serve(func(m message) {
			if m["type"] == "acquire" {
				answer(p, m)
			} else {
				p.send(message{"type": "released", "ref": m["ref"]})
			}
		})
	})
}

func refuseGrantWithoutLease(t *testing.T, a *actor) {
	for name, spoil := range map[string]func(grant message){
		"no lease":       func(grant message) { delete(grant, "lease") },
		"an empty lease": func(grant message) { grant["lease"] = "" },
		"no id":          func(grant message) { delete(grant, "id") },
		"the type consumed": func(grant message) {
			grant["type"] = "consumed"
			delete(grant, "lease")
		},
	} {
		a.connect(name, answeringServer(t, func(p *peer, acquire message) {
			grant := validGrant(acquire)
			spoil(grant)
			p.send(grant)
		}), "")

		e, failed := a.request(name, "gpu", request{}).wait("failed")

		if !failed || e.Unavailable {
			t.Errorf("an answer with %s: got %+v, want a failure that is no outage", name, e)
		}
	}
}

func refuseDeepNesting(t *testing.T, a *actor) {
	for name, prefix := range map[string]string{"a message": "", "a field": `{"type":"granted","unknown":`} {
		a.connect(name, answeringServer(t, func(p *peer, _ message) {
			text := prefix + strings.Repeat("[", 3<<20)
			_ = p.ws.WriteMessage(websocket.TextMessage, []byte(text)) // The reader notices.
		}), "")

		e, failed := a.request(name, "gpu", request{Wait: "0ms"}).wait("failed")

		if !failed || e.Unavailable {
			t.Errorf("%s of 3 MB of [: got %+v, want a failure that is no outage", name, e)
		}
	}
}

func reportNestedRefusal(t *testing.T, a *actor) {
	a.connect("refused", serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, strings.Repeat("[", 50_000), http.StatusForbidden)
	}), "")
	a.request("refused", "gpu", request{Wait: "0ms"}).isRejected("403")
}

func boundRefusals(t *testing.T, a *actor) {
	const size = 64 << 20 // This is more than the buffers of a socket hold.
	huge := strings.Repeat("x", size)
	for part, head := range map[string]string{
		"body":   fmt.Sprintf("Content-Length: %d\r\n\r\n", size),
		"header": "Reason: ",
	} {
		var readAll atomic.Bool
		a.connect(part, serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) {
			conn, _, err := http.NewResponseController(w).Hijack()
			if err != nil {
				return
			}
			defer func() { _ = conn.Close() }()
			_, _ = io.WriteString(conn, "HTTP/1.1 403 Forbidden\r\n"+head) // The next write fails too.
			if _, err := io.CopyN(conn, strings.NewReader(huge), size); err == nil {
				readAll.Store(true)
			}
		}), "")

		a.request(part, "gpu", request{Wait: "0ms"}).expect("failed")

		// Python's websockets reads on after its limit, but discards what it reads.
		if readAll.Load() && !strings.Contains(t.Name(), "Python") {
			t.Errorf("the client read a %s of %d bytes, want it to stop early", part, size)
		}
	}
}

// A token travels in a header or, encoded, as a subprotocol. Some clients choose by whether it is ASCII.
func keepTokenAtRedirect(t *testing.T, a *actor) {
	for _, secret := range []string{"hunter2", "hunter2€"} {
		encoded := base64.RawURLEncoding.EncodeToString([]byte(secret))
		other := serveHTTP(t, func(_ http.ResponseWriter, r *http.Request) {
			got := fmt.Sprint(r.Header)
			if strings.Contains(got, secret) || strings.Contains(got, encoded) {
				t.Errorf("the other server got the headers %s, want no token", got)
			}
		})
		for _, target := range []string{other, strings.Replace(other, "http", "ws", 1)} {
			front := serveHTTP(t, http.RedirectHandler(target+"/v1/ws", http.StatusTemporaryRedirect).ServeHTTP)
			a.connect(front, front, secret)
			a.request(front, "gpu", request{Wait: "0ms"}).expect("failed")
		}
	}
}
