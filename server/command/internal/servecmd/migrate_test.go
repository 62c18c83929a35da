package servecmd

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
)

func TestEmptyNodesRecoverWithoutALostOneUnlessThereIsDataToMigrate(t *testing.T) {
	t.Parallel()
	lost := redistest.Start(t)
	s := &serveOptions{
		storeOptions:      storeOptions{redis: []string{lost.Addr, redistest.Start(t).Addr, redistest.Start(t).Addr}},
		oldServersStopped: true,
	}
	lost.Kill()
	nodes, err := s.redisNodes("--redis", s.redis, "")
	if err != nil {
		t.Fatal(err)
	}
	replica, err := quorum.Open(quorum.Config{
		Nodes: nodes, Hasty: true, Lead: func(*quorum.Reign) {},
		Seed: s.migrateFormat1(nodes, slog.New(slog.DiscardHandler)),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer replica.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if err := replica.Recover(ctx, []string{lost.Addr}); err != nil {
		t.Fatal(err)
	}

	admin := nodes[1].(*redisnode.Node).NewClient()
	defer func() { _ = admin.Close() }()
	admin.HSet(ctx, "permitd:node", "ever_ok", "1")
	if _, err := s.readFormat1(ctx, nodes); !isConnectionError(err) {
		t.Errorf("a migration must wait for all nodes: %v", err)
	}
}

func TestRedisErrorsOfANewClusterDoNotBlameOldData(t *testing.T) {
	t.Parallel()
	s := &serveOptions{storeOptions: storeOptions{redis: []string{redistest.Start(t, "--requirepass", "secret").Addr}}}
	nodes, err := s.redisNodes("--redis", s.redis, "")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.migrateFormat1(nodes, slog.New(slog.DiscardHandler))(t.Context()); err == nil ||
		strings.Contains(err.Error(), "release") {
		t.Errorf("migration: got %v, want an error that does not mention a release", err)
	}
}
