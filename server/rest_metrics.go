package server

import (
	"net/http"

	"github.com/permitd/permitd/server/internal/auth"
)

// showMetrics answers a scrape.
//
//	@Summary		Get the metrics
//	@Description	Returns this server's metrics in the text format of Prometheus.
//	@ID				metrics
//	@Tags			health
//	@Produce		plain
//	@Success		200	{string}	string
//	@Security		Bearer
//	@Router			/metrics [get]
func (s *Server) showMetrics(w http.ResponseWriter, r *http.Request, _ *auth.Principal) error {
	s.metrics.ServeHTTP(w, r)
	return nil
}
