package server

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/deploy/testenv"
	"github.com/permitd/permitd/server/internal/admission"
)

func TestAUsersListsWaitOnlyForItsOwnAndNotForSlowClients(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var s Server
		var started atomic.Int32
		made, read := make(chan struct{}), make(chan struct{})
		list := s.listing(func(w http.ResponseWriter, _ *http.Request, _ *principal) error {
			started.Add(1)
			<-made
			err := sendText(w, "a list")
			<-read
			return err
		})
		get := func(ctx context.Context, user string, body io.Reader) error {
			return list(&answer{ResponseWriter: httptest.NewRecorder()}, httptest.NewRequestWithContext(ctx, "GET", "/", body), &principal{Name: user})
		}
		stalled, _ := io.Pipe()
		defer func() { _ = stalled.Close() }()
		for range admission.ListingsMax {
			go func() { _ = get(t.Context(), "ops", stalled) }()
		}
		synctest.Wait()
		for _, user := range []string{"bug", "bug", "bug", "bug", "bug", "ops"} {
			go func() { _ = get(t.Context(), user, nil) }()
		}
		if synctest.Wait(); started.Load() != admission.ListingsMax+1 {
			t.Errorf("%d are being made", started.Load())
		}
		impatient, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := get(impatient, "bug", nil); !errors.Is(err, errClientLeft) {
			t.Error(err)
		}
		close(made)
		if synctest.Wait(); started.Load() != 6 || s.listings.Users() > 0 {
			t.Errorf("%d were made, and %d users are remembered", started.Load(), s.listings.Users())
		}
		close(read)
	})
}
