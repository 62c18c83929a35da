package servecmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/localnode"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// inMemory is the value of --data with which nothing is stored.
const inMemory = ":memory:"

// storeOptions holds the flags with which serve, move and restore find the store.
type storeOptions struct {
	data string
	// dataGiven says that data is not the default.
	dataGiven bool

	redis               []string
	prefix              string
	redisCert, redisKey string
	redisCA             string
	durable             bool
}

// addStoreFlags adds the flags of storeOptions to move or restore, and checks them before the command runs. serve has
// its own help texts and checks. The command's argument, if it has one, is the file that it restores.
func (s *storeOptions) addStoreFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.SortFlags = false
	flags.StringVar(&s.data, "data", dataDefault, "directory of the embedded store")
	flags.StringArrayVar(&s.redis, "redis", nil, "Redis `nodes` instead, the same list as for permitd serve")
	flags.StringVar(&s.prefix, "redis-prefix", "permitd", "as for permitd serve")
	flags.StringVar(&s.redisCA, "redis-ca", "", "as for permitd serve")
	flags.StringVar(&s.redisCert, "redis-cert", "", "as for permitd serve")
	flags.StringVar(&s.redisKey, "redis-key", "", "as for permitd serve")
	flags.BoolVar(&s.durable, "durable-nodes", false, "as for permitd serve")
	cli.BindEnvironment(flags)
	cmd.PreRunE = func(_ *cobra.Command, args []string) error {
		if err := cmp.Or(cli.CheckEnvironment(cmd.Root()), s.validateStore(flags)); err != nil {
			return cli.ExitWith(cli.ExitConfiguration, err)
		}
		if s.data == inMemory {
			return cli.Misconfigured("--data %s stores nothing", inMemory)
		}
		check := storeCheck{warn: cli.WarnerOf(cmd)}
		if len(args) > 0 {
			check.source, _ = os.Stat(args[0]) // The command reports a missing file.
		}
		return s.checkDataDirectory(check)
	}
}

// validateStore refuses the flags with which serve, move or restore would use another store than was meant. It also
// splits --redis.
func (s *storeOptions) validateStore(flags *pflag.FlagSet) (err error) {
	s.dataGiven = flags.Changed("data")
	emptyRedis := cli.IsEmptyFlag(flags, "redis") || cli.IsEmptyVariable(flags, "redis")
	if s.redis, err = splitAddresses(s.redis); err != nil {
		return fmt.Errorf("--redis: %w", err)
	}
	switch {
	case len(s.redis) > 0 && s.dataGiven:
		return errors.New("use --data or --redis, not both")
	case emptyRedis && !s.dataGiven:
		return errors.New("--redis or PERMITD_REDIS is empty: name the nodes, or choose the embedded store with --data")
	}
	return cli.RefuseEmptyFlags(flags, "data", "redis-prefix", "to-redis-prefix")
}

// tlsScheme matches the address of a Redis node that is reached over TLS.
var tlsScheme = regexp.MustCompile(`(?i)^(rediss|valkeys)(\+\w+)?://`)

// validateTLS refuses certificates that no node would use, and an empty --redis-ca in place of a private CA. others has
// the nodes at the other end of a move.
func (s *storeOptions) validateTLS(flags *pflag.FlagSet, others []string) error {
	nodes := slices.Concat(s.redis, others)
	if slices.ContainsFunc(nodes, tlsScheme.MatchString) {
		return cli.RefuseEmptyFlags(flags, "redis-ca")
	}
	const notEncrypted = "%s needs a node that begins with rediss://, or the traffic to Redis is not encrypted"
	switch {
	case len(nodes) > 0 && s.redisCA != "":
		return fmt.Errorf(notEncrypted, "--redis-ca")
	case len(nodes) > 0 && s.redisCert+s.redisKey != "":
		return fmt.Errorf(notEncrypted, "--redis-cert")
	}
	return nil
}

// validateOffline has the checks of move and restore that need the other end of a move, whose nodes are others. A setting
// for Redis without any node shows that --redis was forgotten, unless --data chooses the embedded store.
func (s *storeOptions) validateOffline(flags *pflag.FlagSet, others []string) error {
	usesDefaultStore := len(s.redis)+len(others) == 0 && !s.dataGiven
	for _, name := range []string{"redis-prefix", "redis-ca", "redis-cert", "redis-key"} {
		if usesDefaultStore && flags.Changed(name) {
			return cli.Misconfigured("--%s needs --redis; choose the embedded store with --data", name)
		}
	}
	if err := s.validateTLS(flags, others); err != nil {
		return cli.Misconfigured("%w", err)
	}
	return nil
}

// openStore returns the Redis nodes at addrs or, without any, the embedded store in dir. Pass the result to closeStore.
func (s *storeOptions) openStore(flag string, addrs []string, prefix, dir string) ([]engine.Node, error) {
	if len(addrs) > 0 {
		return s.redisNodes(flag, addrs, prefix)
	}
	return openEmbedded(dir)
}

// openEmbedded opens the embedded store in dir, or creates it. Pass the result to closeStore.
func openEmbedded(dir string) ([]engine.Node, error) {
	// The path is absolute, because a move records it in the old store.
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, cli.Misconfigured("%w", err)
	}
	node, err := localnode.Open(localnode.Config{Dir: dir})
	if err != nil {
		return nil, cli.Misconfigured("%w", err)
	}
	return []engine.Node{node}, nil
}

// closeStore closes the nodes that can be closed, such as the embedded store.
func closeStore(nodes []engine.Node) (err error) {
	for _, n := range nodes {
		if file, ok := n.(io.Closer); ok {
			err = errors.Join(err, file.Close())
		}
	}
	return err
}

// withStoreExitCode gives the error of a move or a restore its exit code.
func withStoreExitCode(err error) error {
	if errors.Is(err, quorum.ErrInterrupted) {
		return cli.ExitWith(cli.ExitUnavailable,
			fmt.Errorf("%w\nrun the same command again when the nodes answer", err))
	}
	return cli.ExitWith(cli.ExitConfiguration, err)
}
