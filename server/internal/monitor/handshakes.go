package monitor

import "github.com/prometheus/client_golang/prometheus"

var handshakesTotal = desc("handshakes_total",
	"Clients' handshakes of TLS, or of WebSockets without TLS, by outcome: computed, or abandoned if the client had already left.",
	"outcome")

// Handshakes returns the collector of permitd_handshakes_total, which calls counts at each scrape.
func Handshakes(counts func() (computed, abandoned uint64)) prometheus.Collector {
	return prometheus.CollectorFunc(func(out chan<- prometheus.Metric) {
		computed, abandoned := counts()
		out <- prometheus.MustNewConstMetric(handshakesTotal, prometheus.CounterValue, float64(computed), "computed")
		out <- prometheus.MustNewConstMetric(handshakesTotal, prometheus.CounterValue, float64(abandoned), "abandoned")
	})
}
