package command

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/localnode"
	"github.com/permitd/permitd/engine/quorum"
)

// worksOnStore gives a command the flags and variables with which serve finds its store.
func (s *serving) worksOnStore(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.SortFlags = false
	flags.StringVar(&s.data, "data", dataDefault, "directory of the embedded store")
	flags.StringArrayVar(&s.redis, "redis", nil, "Redis `nodes` instead, the same list as for permitd serve")
	flags.StringVar(&s.prefix, "redis-prefix", "permitd", "as for permitd serve")
	flags.StringVar(&s.redisCA, "redis-ca", "", "as for permitd serve")
	flags.StringVar(&s.redisCert, "redis-cert", "", "as for permitd serve")
	flags.StringVar(&s.redisKey, "redis-key", "", "as for permitd serve")
	flags.BoolVar(&s.durable, "durable-nodes", false, "as for permitd serve")
	twins(flags)
	cmd.PreRunE = func(*cobra.Command, []string) (err error) {
		if s.redis, err = splitAddresses(s.redis); err != nil {
			return misconfigured("--redis: %w", err)
		}
		if len(s.redis) > 0 && flags.Changed("data") {
			return misconfigured("use --data or --redis, not both")
		}
		if s.data == inMemory {
			return misconfigured("--data %s stores nothing", inMemory)
		}
		s.dataGiven = flags.Changed("data")
		return s.checkDataDirectory(warnerOf(cmd))
	}
}

func warnerOf(cmd *cobra.Command) func(string) {
	return func(text string) { warn(cmd, "%s", text) }
}

// openStore returns the Redis nodes at addrs or, without any, the embedded store in dir. Pass the result to closeStore.
func (s *serving) openStore(flag string, addrs []string, prefix, dir string) ([]engine.Node, error) {
	if len(addrs) > 0 {
		return s.redisNodes(flag, addrs, prefix)
	}
	dir, err := filepath.Abs(dir) // the old store records where it has moved
	if err != nil {
		return nil, misconfigured("%w", err)
	}
	node, err := localnode.Open(localnode.Config{Dir: dir})
	if err != nil {
		return nil, misconfigured("%w", err)
	}
	return []engine.Node{node}, nil
}

func closeStore(nodes []engine.Node) {
	if file, ok := nodes[0].(io.Closer); ok {
		_ = file.Close() // every write is on disk already
	}
}

// storeFailure gives the error of a move or a restore its exit code.
func storeFailure(err error) error {
	if errors.Is(err, quorum.ErrInterrupted) {
		return &exitError{exitUnavailable, fmt.Errorf("%w\nrun the same command again when the nodes answer", err)}
	}
	return &exitError{exitConfiguration, err}
}
