package servecmd

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWhyAServerIsNotReadyIsLoggedOncePerReason(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		tries := 0
		began := time.Now()
		ready := func(context.Context) error { // fails at once, as with a wrong password
			tries++
			switch {
			case tries < 10:
				return errors.New("wrong password")
			case tries < 20:
				return errors.New("a right is missing")
			}
			return nil
		}

		isReady := waitUntilReady(t.Context(), ready, slog.New(slog.NewTextHandler(&log, nil)))

		if !isReady || time.Since(began) < 10*time.Second {
			t.Errorf("waitUntilReady returned after %d tries and %v, want true after at least 10s",
				tries, time.Since(began))
		}
		if n := strings.Count(log.String(), "not ready"); n != 2 {
			t.Errorf("the log says not ready %d times, want 2:\n%s", n, &log)
		}
	})
}
