package monitor

import (
	"context"
	"crypto/x509"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Warnings begin 14 days before a certificate expires, or in the last fifth of a short life.
func TestWarningsOfACertificateBeginLateInItsLifeAndComeOnceADay(t *testing.T) {
	const day = 24 * time.Hour
	for _, test := range []struct {
		life, watched time.Duration // Both count from when the certificate was issued.
		soon, expired int           // These are the wanted numbers of each warning.
	}{
		{life: 90 * day, watched: 76*day - time.Hour},
		{life: 90 * day, watched: 76*day + time.Hour, soon: 1},
		{life: 10 * day, watched: 11*day + time.Hour, soon: 2, expired: 2},
		{life: 5 * time.Hour, watched: 235 * time.Minute},
		{life: 5 * time.Hour, watched: 245 * time.Minute, soon: 1},
		{life: 5 * time.Hour, watched: 305 * time.Minute, soon: 1, expired: 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := &x509.Certificate{NotBefore: time.Now(), NotAfter: time.Now().Add(test.life)}
			ctx, cancel := context.WithTimeout(t.Context(), test.watched)
			defer cancel()
			var log strings.Builder
			Certificates{
				"tls-cert":   func() *x509.Certificate { return c },
				"unreadable": func() *x509.Certificate { return nil },
			}.Watch(ctx, slog.New(slog.NewTextHandler(&log, nil)))
			got := log.String()
			if strings.Count(got, "expires soon") != test.soon || strings.Count(got, "has expired") != test.expired {
				t.Errorf("want the warnings %+v, got:\n%s", test, got)
			}
		})
	}
}
