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

// NewMove returns the command permitd move.
func NewMove() *cobra.Command {
	s := &storeOptions{}
	var toRedis []string
	var toPrefix string
	var toData string
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "move --to-redis NODES",
		Short: "Move the data to other nodes while the servers are stopped",
		Long: "Moves everything from the store that --data or --redis names to another one. " +
			"The two lists may share nodes. Stop the\n" +
			"servers, move, and start them on the new store; the old one never grants again. " +
			"If it is interrupted, run it again.\n" +
			"The new list may also name the same nodes in a new way, " +
			"as after you have replaced their Sentinels or listed members.",
		Example: "  permitd move --data ./permitd-data --to-redis r1,r2,r3\n" +
			"  permitd move --redis r1,r2,r3 --to-redis r1,r2,r3,r4,r5 --dry-run",
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			addrs, err := splitAddresses(toRedis)
			switch {
			case err != nil:
				return cli.Misconfigured("--to-redis: %w", err)
			case (len(addrs) == 0) == (toData == "") || toData == inMemory:
				return errors.New("say where to move: either --to-redis NODES or --to-data DIRECTORY")
			case toData != "" && toPrefix != "":
				return errors.New("--to-redis-prefix needs --to-redis")
			}
			check := storeCheck{warn: cli.WarnerOf(cmd)}
			if len(s.redis) == 0 {
				check.source, _ = os.Stat(localnode.Path(s.data)) // The move reports a missing store.
			}
			if toData != "" {
				if err := check.bothLevels("--to-data ", toData); err != nil {
					return err
				}
			}
			done, err := s.move(cmd.Context(), addrs, cmp.Or(toPrefix, s.prefix), toData, dryRun)
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), done)
			}
			return err
		},
	}
	s.addStoreFlags(cmd)
	cmd.Flags().StringArrayVar(&toRedis, "to-redis", nil, "the new list of Redis `nodes`")
	cmd.Flags().StringVar(&toPrefix, "to-redis-prefix", "", "the key prefix on them (default: --redis-prefix)")
	cmd.Flags().StringVar(&toData, "to-data", "", "directory of a new embedded store, instead of --to-redis")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false,
		"only check whether the move would be refused; the servers may still run")
	return cmd
}

// move moves the data to another store. It returns the line that tells the operator what was done.
func (s *storeOptions) move(
	ctx context.Context, toRedis []string, toPrefix, toData string, dryRun bool,
) (done string, err error) {
	file, err := os.Stat(localnode.Path(s.data))
	if len(s.redis) == 0 && err != nil {
		return "", cli.Misconfigured("no store to move: %w; name it with --data or --redis", err)
	}
	cfg := quorum.MoveConfig{Durable: s.durable, Check: semaphore.CheckRecord, DryRun: dryRun}
	if cfg.From, err = s.openStore("--redis", s.redis, s.prefix, s.data); err == nil {
		defer func() { _ = closeStore(cfg.From) }() // Every write is on disk already.
	} else if !dryRun || !errors.Is(err, localnode.ErrInUse) {
		return "", err
	}
	target, err := os.Stat(localnode.Path(toData))
	switch {
	case dryRun && toData != "" && errors.Is(err, os.ErrNotExist):
		// Opening the store would create it.
		cfg.To = []engine.Node{quorum.NewMemory(toData)}
	case cfg.From != nil && len(s.redis)+len(toRedis) == 0 && os.SameFile(file, target):
		// A move to the same store takes an interrupted move back.
		cfg.To = cfg.From
	default:
		if cfg.To, err = s.openStore("--to-redis", toRedis, toPrefix, toData); err != nil {
			return "", err
		}
		defer func() { _ = closeStore(cfg.To) }()
		if toData != "" && target == nil {
			if err := localnode.GiveToOwner(toData); err != nil {
				return "", cli.Misconfigured("%w", err)
			}
		}
	}
	if len(toRedis) > 0 {
		cfg.Note = "(prefix " + toPrefix + ")"
	}
	switch {
	case cfg.From == nil:
		done = "the new store is ready; the old one was not checked, because a server has it open. Nothing was changed"
		err = quorum.CheckUnused(ctx, cfg.To)
	case dryRun:
		done = "ready to move: stop the servers, then run this without --dry-run. Nothing was changed"
		err = quorum.Move(ctx, cfg)
	default:
		done = "moved: start the servers on the new store"
		err = quorum.Move(ctx, cfg)
	}
	if err != nil {
		return "", withStoreExitCode(err)
	}
	return done, nil
}
