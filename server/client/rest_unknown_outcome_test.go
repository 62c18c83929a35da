package client_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

const warningOf015 = `{"status":503,"kind":"no_leader","detail":"the leader lost its quorum or stopped; ` +
	`the change may have been applied, so check before you repeat it; ` + "`permitd nodes` shows more" + `"}`

func TestAFreezeThatAServerOf015StopsHalfwayMayHaveBeenApplied(t *testing.T) {
	t.Parallel()
	stub := httptest.NewServer(respondWith(http.StatusOK, `{"pattern":"a/*","failure":`+warningOf015+`}`))
	defer stub.Close()
	c, err := client.New(client.Config{URL: stub.URL})
	testenv.NoError(t, err)
	defer c.Close()

	result, err := c.PauseAll(t.Context(), "a/*", "")

	testenv.NoError(t, err)
	checkWarning(t, "the freeze's failure", result.Failure, true)
}

func TestTheFieldMayBeAppliedCountsAndAQuoteOfItsSentenceDoesNot(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		status  int
		problem string
		want    bool
	}{
		{http.StatusServiceUnavailable, `{"kind":"no_leader","detail":"other words","may_be_applied":true}`, true},
		{http.StatusNotFound, `{"kind":"not_found","detail":"no ` + client.ErrMayBeApplied.Error() + `"}`, false},
	} {
		stub := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(test.status)
			_, _ = io.WriteString(w, test.problem)
		}))
		t.Cleanup(stub.Close)
		c, err := client.New(client.Config{URL: stub.URL})
		testenv.NoError(t, err)
		t.Cleanup(c.Close)

		_, err = c.Patch(t.Context(), "db", map[string]any{"limit": "+1"})

		if p, ok := errors.AsType[*client.Problem](err); !ok || p.MayBeApplied != test.want {
			t.Errorf("%s: got %#v, want a Problem with MayBeApplied %t", test.problem, err, test.want)
		}
	}
}
