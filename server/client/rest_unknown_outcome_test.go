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
