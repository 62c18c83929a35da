package server

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestAUsersListsWaitOnlyForItsOwnAndNotForSlowReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := listings{byUser: map[string]*listingQueue{}}
		var started atomic.Int32
		made, read := make(chan struct{}), make(chan struct{})
		list := l.limit(func(w http.ResponseWriter, _ *http.Request, _ *principal) error {
			started.Add(1)
			<-made
			err := sendText(w, "a list")
			<-read
			return err
		})
		for _, user := range []string{"bug", "bug", "bug", "bug", "bug", "ops"} {
			go func() { _ = list(&answer{ResponseWriter: httptest.NewRecorder()}, nil, &principal{Name: user}) }()
		}
		if synctest.Wait(); started.Load() != listingsMax+1 {
			t.Errorf("%d are being made", started.Load())
		}
		close(made)
		if synctest.Wait(); started.Load() != 6 || len(l.byUser) > 0 {
			t.Errorf("%d were made, and %d users are remembered", started.Load(), len(l.byUser))
		}
		close(read)
	})
}
