package servecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/localnode"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// moveOptions holds the flags of permitd move. Each of the two stores is either a list of Redis nodes or embedded.
type moveOptions struct {
	from storeOptions

	toRedis  []string
	toPrefix string
	toData   string

	dryRun bool
	warn   func(message string)
}

func (o *moveOptions) fromEmbedded() bool { return len(o.from.redis) == 0 }
func (o *moveOptions) toEmbedded() bool   { return o.toData != "" }

// NewMove returns the command permitd move.
func NewMove() *cobra.Command {
	o := &moveOptions{}
	cmd := &cobra.Command{
		Use:   "move --to-redis NODES",
		Short: "Move the data to other nodes while the servers are stopped",
		Long: "Moves everything from the store that --data or --redis names to another one. " +
			"The two lists may share nodes. Stop the\n" +
			"servers, move, and start them on the new store; the old one never grants again. " +
			"If it is interrupted, run it again.\n" +
			"The new list may also name the same nodes in a new way, " +
			"as after you have replaced their Sentinels or listed members.\n" +
			"To avoid the stop, restart the servers in turn with permitd serve --from-redis or --from-data.",
		Example: "  permitd move --data ./permitd-data --to-redis r1,r2,r3\n" +
			"  permitd move --redis r1,r2,r3 --to-redis r1,r2,r3,r4,r5 --dry-run",
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.warn = cli.WarnerOf(cmd)
			if err := o.checkDestination(o.warn); err != nil {
				return err
			}
			if err := o.from.validateOffline(cmd.Flags(), o.toRedis); err != nil {
				return err
			}
			done, err := o.move(cmd.Context())
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), done)
			}
			return err
		},
	}
	o.from.addStoreFlags(cmd)
	cmd.Flags().StringArrayVar(&o.toRedis, "to-redis", nil, "the new list of Redis `nodes`")
	cmd.Flags().StringVar(&o.toPrefix, "to-redis-prefix", "", "the key prefix on them (default: --redis-prefix)")
	cmd.Flags().StringVar(&o.toData, "to-data", "", "directory of a new embedded store, instead of --to-redis")
	cmd.Flags().BoolVar(&o.dryRun, "dry-run", false,
		"only check whether the move would be refused; the servers may still run")
	return cmd
}

// checkDestination checks the flags that name the new store. It also splits toRedis, and gives toPrefix its default.
func (o *moveOptions) checkDestination(warn func(string)) (err error) {
	if o.toRedis, err = splitAddresses(o.toRedis); err != nil {
		return cli.Misconfigured("--to-redis: %w", err)
	}
	toRedis := len(o.toRedis) > 0
	bothOrNeither := toRedis == o.toEmbedded()
	switch {
	case bothOrNeither || o.toData == inMemory:
		return errors.New("a destination is required: either --to-redis NODES or --to-data DIRECTORY")
	case isRedisAddress(o.toData) || (o.fromEmbedded() && isRedisAddress(o.from.data)):
		return cli.Misconfigured("--data and --to-data take a directory: give Redis addresses to --redis and --to-redis")
	case toRedis:
		o.toPrefix = cmp.Or(o.toPrefix, o.from.prefix)
		return nil
	case o.toPrefix != "":
		return errors.New("--to-redis-prefix needs --to-redis")
	}
	check := storeCheck{warn: warn}
	if o.fromEmbedded() {
		check.source, _ = os.Stat(localnode.Path(o.from.data)) // The move reports a missing store.
	}
	return check.checkParentAndChild("--to-data ", o.toData)
}

// move moves the data to the new store. It returns the line that tells the operator what was done.
func (o *moveOptions) move(ctx context.Context) (done string, _ error) {
	oldFile, err := os.Stat(localnode.Path(o.from.data))
	if o.fromEmbedded() && err != nil {
		return "", cli.Misconfigured("no store to move: %w; name it with --data or --redis", err)
	}
	from, err := o.from.openStore("--redis", o.from.redis, o.from.prefix, o.from.data)
	if o.dryRun && errors.Is(err, localnode.ErrInUse) {
		return o.checkOnlyNewStore(ctx)
	} else if err != nil {
		return "", err
	}
	defer func() { _ = closeStore(from) }() // Every write is on disk already.

	// An operator undoes an interrupted move by moving the embedded store to itself. Its file cannot be opened twice.
	to := from
	if sameStore := o.fromEmbedded() && o.toEmbedded() && isStoreFile(oldFile, o.toData); !sameStore {
		if to, err = o.openNewStore(); err != nil {
			return "", err
		}
		defer func() { _ = closeStore(to) }()
	}

	cfg := quorum.MoveConfig{
		From: from, To: to, Durable: o.from.durable, Check: semaphore.CheckRecord, DryRun: o.dryRun, Warn: o.warn,
	}
	if !o.toEmbedded() {
		cfg.Note = prefixNote(o.toPrefix)
	}
	if err := quorum.Move(ctx, cfg); err != nil {
		return "", withStoreExitCode(err)
	}
	if o.dryRun {
		return "ready to move: stop the servers, then run this without --dry-run. Nothing was changed", nil
	}
	return "moved: start the servers on the new store", nil
}

// prefixNote returns the quorum.MoveConfig.Note of a move to Redis. It is stored in the labels, by which move and serve
// recognize each other's unfinished moves.
func prefixNote(prefix string) string { return "(prefix " + cmp.Or(prefix, "permitd") + ")" }

// checkOnlyNewStore is the dry run for an embedded store that a running server has locked.
func (o *moveOptions) checkOnlyNewStore(ctx context.Context) (done string, _ error) {
	to, err := o.openNewStore()
	if err != nil {
		return "", err
	}
	defer func() { _ = closeStore(to) }()
	if err := quorum.CheckNewNodes(ctx, to, o.warn); err != nil {
		return "", withStoreExitCode(err)
	}
	return "the new store is ready; the old one was not checked, because a server has it open. Nothing was changed", nil
}

// openNewStore opens the new store. It creates an embedded store that is missing, except in a dry run, where an empty
// node in memory stands in for it. Pass the result to closeStore.
func (o *moveOptions) openNewStore() ([]engine.Node, error) {
	if !o.toEmbedded() {
		return o.from.redisNodes("--to-redis", o.toRedis, o.toPrefix)
	}
	_, err := os.Stat(localnode.Path(o.toData))
	existed := err == nil
	if o.dryRun && errors.Is(err, os.ErrNotExist) {
		return []engine.Node{quorum.NewMemory(o.toData)}, nil
	}
	nodes, err := openEmbedded(o.toData)
	if err != nil || existed {
		return nodes, err
	}
	if err := localnode.GiveToOwner(o.toData); err != nil {
		_ = closeStore(nodes) // Nothing was written.
		return nil, cli.Misconfigured("%w", err)
	}
	return nodes, nil
}
