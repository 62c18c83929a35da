package monitor

import (
	"context"
	"crypto/x509"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// This file has the metrics of three things that a server depends on: certificates that expire, watched files that
// cannot be used, and a log that drops lines.

const (
	// expiryNoticeMax is the longest time before its expiry at which a certificate counts as expiring.
	expiryNoticeMax  = 14 * 24 * time.Hour
	expiryCheckEvery = time.Minute
	expiryWarnEvery  = 24 * time.Hour
)

var (
	certificateExpiry = desc("certificate_expiry_timestamp_seconds",
		"When the certificate of --tls-cert or --redis-cert expires, in Unix time.", "certificate")
	certificateExpiring = desc("certificate_expiring",
		"1 once a certificate has less than a fifth of its life and less than 14 days left.", "certificate")
	fileUnusable = desc("file_unusable",
		"1 while the server cannot use a file that it watches, such as that of --declare or --tokens.", "file")
)

// Certificates is a prometheus.Collector of when certificates expire. Its keys name flags, as in "tls-cert". Each
// function returns the current certificate, or nil if that cannot be read, and must be safe for concurrent use.
type Certificates map[string]func() *x509.Certificate

// expiring reports whether a certificate should have been renewed by now. Tools usually renew one when a third of its
// life is left, so short-lived certificates stay quiet.
func expiring(c *x509.Certificate) bool {
	return time.Until(c.NotAfter) < min(c.NotAfter.Sub(c.NotBefore)/5, expiryNoticeMax)
}

// Describe implements prometheus.Collector.
func (Certificates) Describe(to chan<- *prometheus.Desc) {
	to <- certificateExpiry
	to <- certificateExpiring
}

// Collect implements prometheus.Collector.
func (cs Certificates) Collect(to chan<- prometheus.Metric) {
	for flag, current := range cs {
		c := current()
		if c == nil {
			continue
		}
		soon := 0.0
		if expiring(c) {
			soon = 1
		}
		to <- prometheus.MustNewConstMetric(certificateExpiry, prometheus.GaugeValue, float64(c.NotAfter.Unix()), flag)
		to <- prometheus.MustNewConstMetric(certificateExpiring, prometheus.GaugeValue, soon, flag)
	}
}

// Watch warns once a day of each certificate that expires soon, and again when it has expired, until ctx ends.
func (cs Certificates) Watch(ctx context.Context, log *slog.Logger) {
	warnedAt := map[string]time.Time{}
	for ctx.Err() == nil {
		for flag, current := range cs {
			c := current()
			if c == nil || !expiring(c) {
				continue
			}
			state := "expires soon"
			if time.Now().After(c.NotAfter) {
				state = "has expired"
			}
			warning := "the certificate of --" + flag + " " + state + ": replace its file"
			if time.Since(warnedAt[warning]) >= expiryWarnEvery {
				log.Warn(warning, "expiry", c.NotAfter)
				warnedAt[warning] = time.Now()
			}
		}
		select {
		case <-ctx.Done():
		case <-time.After(expiryCheckEvery):
		}
	}
}

// Files is a prometheus.Collector of whether watched files are unusable. Its keys name flags, as in "tokens".
type Files map[string]func() bool

// Describe implements prometheus.Collector.
func (Files) Describe(to chan<- *prometheus.Desc) { to <- fileUnusable }

// Collect implements prometheus.Collector.
func (fs Files) Collect(to chan<- prometheus.Metric) {
	for flag, unusable := range fs {
		to <- prometheus.MustNewConstMetric(fileUnusable, prometheus.GaugeValue, oneIf(unusable()), flag)
	}
}

// DroppedLines returns the metric of the lines that a server's log has lost.
func DroppedLines(count func() int64) prometheus.Collector {
	return prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "permitd_log_dropped_total",
		Help: "Lines that were dropped because the log was too slow, closed or full.",
	}, func() float64 { return float64(count()) })
}
