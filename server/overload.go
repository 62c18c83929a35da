package server

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	rules "github.com/permitd/permitd/engine/semaphore"
)

// How Config.MemoryLimit is divided.
const (
	baseBytes       = 32 << 20 // what a server needs without clients, and its log of recent batches
	statePercent    = 60       // of the rest, for waiters, leases and semaphores; the others are for the reserve, connections and garbage
	clusterPercent  = 45       // the same with other replicas: a new leader loads and renews all leases beside its own copies
	connectionBytes = 32 << 10 // of the limit for each connection that is allowed
)

// deriveQuotas fills in the limits that follow from the memory and the files that the process may use.
func (cfg *Config) deriveQuotas() {
	connections := connectionsUsual
	if limit := cfg.MemoryLimit; limit > 0 {
		percent := statePercent
		if cfg.Advertise != "" {
			percent = clusterPercent
		}
		cfg.Engine.MaxBytes = cmp.Or(cfg.Engine.MaxBytes, max(limit-baseBytes, limit/2)/100*percent)
		connections = min(connections, max(1, limit/connectionBytes))
	}
	cfg.MaxConnections = min(cmp.Or(cfg.MaxConnections, connections), rules.QuotaWithin(fileLimit()-filesAside))
}

// admitConnection refuses a request whose user has too many connections. Renewals, releases, health checks and the links between
// replicas are always served. The lease channel checks for itself, since it authenticates later.
func (s *Server) admitConnection(w http.ResponseWriter, r *http.Request, who *principal, scope string) error {
	switch isReplica := who.For == "GET "+replicaPath; {
	case scope == scopeNone && !isReplica, connOf(r).assign(who.Name, isReplica):
		return nil
	case scope == scopeHolder:
		w.Header().Set("Connection", "close")
		return nil
	}
	return newProblem(kindTooManyConnections, "the server is at its limit of %d connections and takes no more of %q; close some, or try again later",
		s.cfg.MaxConnections, who.Name)
}

var (
	quotaLimit    = desc("quota_limit", "From where on the heaviest users are refused; memory is in estimated bytes.", "resource")
	quotaUsed     = desc("quota_used", "What all users have of a resource.", "resource")
	quotaHeaviest = desc("quota_heaviest_user", "What the user has who has the most of a resource, once half of its limit is used.", "resource", "user")
)

// collectQuotas reports the quotas to a scrape.
func (s *Server) collectQuotas(gauge func(*prometheus.Desc, float64, ...string)) {
	ctx, cancel := context.WithTimeout(s.ctx, 5*time.Second)
	defer cancel()
	quotas := s.engine.Quotas(ctx)
	s.gate.mu.Lock()
	quotas["connections"] = s.gate.quota.Status()
	s.gate.mu.Unlock()
	for resource, q := range quotas {
		gauge(quotaUsed, float64(q.Used), resource)
		if q.Limit == 0 {
			continue
		}
		gauge(quotaLimit, float64(q.Limit), resource)
		if q.Used > q.Limit/2 { // on a quiet server the label would change all the time
			gauge(quotaHeaviest, float64(q.HeaviestUsed), resource, q.Heaviest)
		}
	}
}
