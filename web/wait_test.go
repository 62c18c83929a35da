package web

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/permitd/permitd/deploy/testenv"
)

func TestTheManualsWaitScriptRetriesOnlyWhatMayPass(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "curl")
	for _, first := range []struct {
		status  int
		body    string
		retried bool
	}{
		{504, "upstream request timeout", true},
		{500, "<html>\nerror\n</html>\n", true},
		{404, "", true},
		{503, "no_leader: wait\n", true},
		{423, "no_permit: full\n", true},
		{500, "internal: see the log\n", false},
		{500, "policy_failed: trap\n", false},
		{409, "limit_mismatch: the limit is 500\n", false},
	} {
		var requests atomic.Int64
		front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			body := "a.b\n"
			if requests.Add(1) == 1 {
				w.WriteHeader(first.status)
				body = first.body
			}
			_, _ = io.WriteString(w, body)
		}))
		t.Cleanup(front.Close)
		edit := strings.NewReplacer("http://127.0.0.1:7707", front.URL, "sleep 1", ":")
		out, err := testenv.Command("sh", "-c", edit.Replace(restExample(t, "sh wait.sh")), "wait.sh", "key").Output()
		if (string(out) == "a.b\n") != first.retried || (err == nil) != first.retried {
			t.Errorf("%d %q: got %q and %v, want a retry: %t", first.status, first.body, out, err, first.retried)
		}
	}
}
