package server_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/testing/assert"
	"github.com/permitd/permitd/server/internal/testing/servertest"
)

// unflushable is a connection that buffers a response, and then fails to send it.
type unflushable struct{ *httptest.ResponseRecorder }

func (unflushable) FlushError() error { return errors.New("connection reset") }

// Echo's Response hides the error of a flush, so the permit would stay taken for its whole TTL.
func TestAGrantThatCannotBeFlushedIsGivenBack(t *testing.T) {
	t.Parallel()
	s := servertest.Serve(t)
	w := unflushable{httptest.NewRecorder()}
	r := httptest.NewRequest("POST", "http://localhost"+db+"/acquire?limit=1&ttl=1h", nil)
	defer func() {
		if got := recover(); got != http.ErrAbortHandler {
			t.Errorf("got the panic %v, want http.ErrAbortHandler", got)
		}
		assert.Contains(t, w.Body.String(), `"lease":`)
		s.MustAcquire("db", "limit=1&wait=1m") // The first lease would stay for an hour.
	}()

	s.ServeHTTP(w, r)
}

// If the error were hidden, the server would go on renewing a lease that nobody has.
func TestAHoldStreamThatCannotBeFlushedEnds(t *testing.T) {
	t.Parallel()
	s := servertest.Serve(t)
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Patience)
	defer cancel()
	r := httptest.NewRequestWithContext(ctx, "POST", "http://localhost"+db+"/hold?limit=1", nil)
	defer func() {
		if got := recover(); got != http.ErrAbortHandler {
			t.Errorf("got the panic %v, want http.ErrAbortHandler", got)
		}
		if ctx.Err() != nil {
			t.Error("the stream lasted until its request was cancelled, want it to end with the flush")
		}
	}()

	s.ServeHTTP(unflushable{httptest.NewRecorder()}, r)
}
