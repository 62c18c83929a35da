package client_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/client"
)

func TestALoggedLeaseHasItsIDAndNoSecret(t *testing.T) {
	t.Parallel()
	c := connect(t, start(t).addr)
	lease := acquire(t, c, "db", client.Request{Limit: 2})
	ofEngine := engine.Lease{Secret: lease.Secret}
	ofEngine.ID = lease.ID

	for _, test := range []struct {
		value      any
		id, secret string
	}{
		{lease, lease.ID, lease.Secret},
		{lease.Grant, lease.ID, lease.Secret},
		{&lease.Grant, lease.ID, lease.Secret},
		{client.Lease{Grant: lease.Grant}, lease.ID, lease.Secret},
		{ofEngine, lease.ID, lease.Secret},
		{&ofEngine, lease.ID, lease.Secret},
	} {
		var log strings.Builder
		slog.New(slog.NewTextHandler(&log, nil)).Info("working", "lease", test.value)
		slog.New(slog.NewJSONHandler(&log, nil)).Info("working", "lease", test.value)

		if got := log.String(); strings.Count(got, test.id) != 2 || strings.Contains(got, test.secret) {
			t.Errorf("%T: got %s, want the ID in both lines, and no secret", test.value, got)
		}
	}
}
