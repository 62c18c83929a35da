package client_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/server/client"
)

// From failover_test.go, mock returns the address of a server with a handler.

// checkTooOld checks that err is of the kind upgrade_required, names the reason, and lets no program fail open.
func checkTooOld(t *testing.T, call string, err error, reason string) {
	t.Helper()
	want := "upgrade_required: the server is too old for this library: " + reason
	if _, ok := errors.AsType[*client.Problem](err); !ok || err.Error() != want || client.IsUnavailable(err) {
		t.Errorf("%s: got %v, want the Problem %q", call, err, want)
	}
}

// announcing is a server with these features in its welcome. It passes the first message of each connection to heard.
func announcing(features []string, heard func(text []byte)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ws, err := new(websocket.Upgrader).Upgrade(w, r, nil)
		if err != nil {
			return
		}
		defer func() { _ = ws.Close() }()
		_ = ws.WriteJSON(map[string]any{"type": "welcome", "features": features}) // The call shows a failure.
		if _, text, err := ws.ReadMessage(); err == nil {
			heard(text)
		}
	}
}

// Acquire may wait for a day, so it would hang if the client retried.
func TestAServerThatLacksAFeatureGetsNoRequest(t *testing.T) {
	t.Parallel()
	required := strings.Fields("revoke budgets consume calls exclusive_key nested_in release_call unfinished stay " +
		"rate rate_list peek refill per_user deliberate any limiter quota_backoff")
	for i, missing := range required {
		t.Run(missing, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithCancelCause(t.Context())
			defer cancel(nil)
			heard := func(text []byte) { cancel(fmt.Errorf("the server got %s", text)) }
			c := connect(t, mock(t, announcing(slices.Delete(slices.Clone(required), i, i+1), heard)))
			request := client.Request{Rate: "5/m", Cost: map[string]int64{"tokens": 9}}

			_, acquireErr := c.Acquire(ctx, "db", request)
			_, consumeErr := c.Consume(ctx, "db", request)

			checkTooOld(t, "Acquire", acquireErr, "it needs permitd 0.25 or later")
			checkTooOld(t, "Consume", consumeErr, "it needs permitd 0.25 or later")
		})
	}
}

func TestAServerThatIsTooOldIsSkippedForAnother(t *testing.T) {
	t.Parallel()
	list := mock(t, announcing(nil, func([]byte) {})) + "," + start(t).addr

	acquire(t, connect(t, list), "db", client.Request{Limit: 1, Wait: client.NoWait})
}

func TestAFieldThatTheServerLacksIsNotLeftOutOverREST(t *testing.T) {
	t.Parallel()
	amounts := map[string]int64{"tokens": 9}
	grant := func(r client.Request) func(*client.Client) error {
		return func(c *client.Client) error {
			_, err := c.Grant(t.Context(), "db", r)
			return err
		}
	}
	for field, call := range map[string]func(*client.Client) error{
		"cost": grant(client.Request{Cost: amounts}),
		"rate": grant(client.Request{Rate: "5/m"}),
		"stay": grant(client.Request{Key: "k", Stay: time.Second}),
		"used": func(c *client.Client) error {
			_, err := c.ReleaseWith(t.Context(), "a.b", client.ReleaseOptions{Used: amounts})
			return err
		},
	} {
		var requests atomic.Int64
		addr := mock(t, func(w http.ResponseWriter, _ *http.Request) {
			requests.Add(1)
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprintf(w, `{"kind":"bad_request","field":"%s","detail":"unknown field \"%[1]s\""}`, field)
		})

		err := call(connect(t, addr))

		checkTooOld(t, field, err, fmt.Sprintf("it does not know the field %q", field))
		if got := requests.Load(); got != 1 {
			t.Errorf("%s: the server got %d requests, want 1", field, got)
		}
	}
}

func TestACallersMisspelledFieldIsNotBlamedOnTheServer(t *testing.T) {
	t.Parallel()
	c := connect(t, start(t).addr)
	acquire(t, c, "db", client.Request{Limit: 1})
	list := &client.Binding{Name: "builtin:chain", Config: `[{"name":"builtin:size","konfig":""}]`}

	_, patchErr := c.Patch(t.Context(), "db", map[string]any{"limmit": 2})
	_, putErr := c.Put(t.Context(), "db", client.Definition{Limit: 1, Policy: list}, 0)

	for _, err := range []error{patchErr, putErr} {
		if !errors.Is(err, client.ErrInvalid) {
			t.Errorf("got %v, want ErrInvalid", err)
		}
	}
}
