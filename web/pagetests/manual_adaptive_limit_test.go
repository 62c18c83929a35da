package pagetests

import (
	"strings"
	"testing"
)

// The recipe in adaptive-library.md has 32 permits. When the service refuses a call with 429 or 503, the recipe keeps
// that call's permit for a while. newReader opens a shell with a permitd, and r.save writes a file of the page there.

// adaptiveCalls calls the recipe against a service that answers with the status in the path. After each call it takes
// all permits that should become free. The last hold must not keep the program from ending.
const adaptiveCalls = `python -u - <<'END'
import http.server, random, threading, urllib.error
import adaptive, permitd

class Service(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response_only(int(self.path[1:]))
        self.end_headers()

service = http.server.HTTPServer(("127.0.0.1", 0), Service)
threading.Thread(target=service.serve_forever, daemon=True).start()
for status, hold, free in (200, 3600, 32), (500, 3600, 32), (503, 0.1, 32), (429, 3600, 31):
    random.uniform = lambda low, high: hold
    try:
        adaptive.call(f"http://127.0.0.1:{service.server_port}/{status}")
    except urllib.error.HTTPError as error:
        print("error", error.code)
    adaptive.permits.acquire("model", permits=free, wait=30).release()
try:
    adaptive.permits.acquire("model", permits=32, wait=0)
except permitd.NoPermit:
    print("one is kept")
END`

func TestTheRecipeForALimitThatAdaptsKeepsOnlyThePermitOfARefusedCall(t *testing.T) {
	t.Parallel()
	r := newReader(t, build(t))
	r.save("../testdata/transcripts/adaptive-library.md", "adaptive.py")

	got := strings.TrimSpace(r.mustRun(0, adaptiveCalls))

	if want := "error 500\nerror 503\nerror 429\none is kept"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	// An abandoned lease would stay until its TTL is over.
	r.mustRun(0, "permitd acquire model=32 --wait 0")
}
