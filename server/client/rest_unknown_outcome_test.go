package client_test

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

const warningOf015 = `{"status":503,"kind":"no_leader","detail":"the leader lost its quorum or stopped; ` +
	`the change may have been applied, so check before you repeat it; ` + "`permitd nodes` shows more" + `"}`

func TestAnErrorSaysWhenAChangeMayHaveBeenApplied(t *testing.T) {
	t.Parallel()
	topUp := func(ctx context.Context, c *client.Client) error {
		_, err := c.TopUp(ctx, "api", client.TopUp{Budget: "tokens", Amount: 1})
		return err
	}
	dryRun := func(ctx context.Context, c *client.Client) error {
		_, err := c.CheckPolicy(ctx, "p", strings.NewReader("module"))
		return err
	}
	freeze := func(ctx context.Context, c *client.Client) error {
		result, err := c.PauseAll(ctx, "a/*", "")
		return cmp.Or[error](err, result.Failure)
	}
	unavailable := func(problem string) func(http.ResponseWriter) {
		return func(w http.ResponseWriter) {
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = io.WriteString(w, problem)
		}
	}
	timeOut := func(w http.ResponseWriter) { w.WriteHeader(http.StatusGatewayTimeout) }
	hangUp := func(http.ResponseWriter) { panic(http.ErrAbortHandler) }
	for name, test := range map[string]struct {
		call        func(context.Context, *client.Client) error
		respond     func(http.ResponseWriter)
		wantWarning bool
	}{
		"the connection breaks":  {topUp, hangUp, true},
		"a proxy times out":      {topUp, timeOut, true},
		"a dry run":              {dryRun, hangUp, false},
		"no connection":          {topUp, nil, false},
		"permitd refuses":        {topUp, unavailable(`{"kind":"no_leader"}`), false},
		"a server of 0.15 warns": {topUp, unavailable(warningOf015), true},
		"a freeze on a server of 0.15 stops halfway": {freeze, func(w http.ResponseWriter) {
			_, _ = io.WriteString(w, `{"pattern":"a/*","failure":`+warningOf015+`}`)
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			var calls atomic.Int32
			stub := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != "/readyz" {
					calls.Add(1)
					test.respond(w)
				}
			}))
			defer stub.Close()
			urls := stub.URL + "," + stub.URL
			if test.respond == nil {
				urls = testenv.Address(t)
			}
			c, err := client.New(client.Config{URL: urls})
			testenv.NoError(t, err)
			defer c.Close()

			err = test.call(t.Context(), c)

			if !errors.Is(err, client.ErrUnavailable) || calls.Load() > 1 {
				t.Fatalf("got %v after %d requests, want ErrUnavailable and no retry", err, calls.Load())
			}
			if strings.Contains(err.Error(), "may have been applied") != test.wantWarning {
				t.Errorf("got %q, want the warning: %t", err, test.wantWarning)
			}
			if got := errors.Is(err, client.ErrMayBeApplied); got != test.wantWarning {
				t.Errorf("%q matches ErrMayBeApplied: got %t, want %t", err, got, test.wantWarning)
			}
		})
	}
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
