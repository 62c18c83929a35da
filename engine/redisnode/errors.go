package redisnode

import (
	"errors"
	"fmt"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/quorum"
)

// advice says what the errors of Redis mean for the node, by their first word, and what to do.
var advice = map[string]string{
	"MISCONF":    "it cannot save its data, so it takes no writes; see its log, the disk may be full",
	"OOM":        "its maxmemory is used up; raise it",
	"READONLY":   "it has become a replica of another server; permitd needs masters",
	"MASTERDOWN": "it has become a replica of another server; permitd needs masters",
	"NOREPLICAS": "it has fewer replicas than min-replicas-to-write; see /docs/redis#network-partitions",
	"MOVED":      "its slot has moved to another server",
	"ASK":        "its slot is being moved; if that was interrupted, run redis-cli --cluster fix",
	"TRYAGAIN":   "its slot is being moved; if that was interrupted, run redis-cli --cluster fix",
	"LOADING":    "it is still loading its data",
	"BUSY":       "it is busy with a script that does not end; redis-cli SCRIPT KILL ends it",
	"NOSCRIPT":   "somebody has removed permitd's scripts; they are loaded again with the next connection",
}

// explain adds to an error of go-redis what is wrong with the node, and what to do.
func explain(err error) error {
	answer, ok := errors.AsType[redis.Error](err)
	// An error that is no answer of Redis comes from the connection.
	if !ok {
		return err
	}
	// Echoed arguments are cut off, because those of AUTH are secret.
	withoutArgs, _, echoed := strings.Cut(answer.Error(), ", with args beginning with")
	_, hungUp := answer.(refusal) // Redis itself keeps the connection after an unknown command.
	if strings.HasPrefix(withoutArgs, "ERR unknown command") && !hungUp {
		return fmt.Errorf("%w: Redis lacks a command, perhaps by rename-command: %s", quorum.ErrInvalidNode, withoutArgs)
	}
	if echoed {
		return errors.New(withoutArgs)
	}
	word, text, _ := strings.Cut(answer.Error(), " ")
	// The first text is that of Redis 7.0, and the second that of later versions.
	if strings.HasPrefix(text, "The user executing the script can't") ||
		strings.HasPrefix(text, "ACL failure in script") {
		word = "NOPERM"
	}
	if strings.HasPrefix(text, "CROSSSLOT") { // Some proxies put ERR first.
		word = "CROSSSLOT"
	}
	switch word {
	case "CROSSSLOT":
		return fmt.Errorf("%w: it has several shards, so the keys need a hash tag: pass --redis-prefix '{permitd}', "+
			"or --to-redis-prefix for the target of a move. Another prefix is an empty store, "+
			"so bring existing data there with --from-redis-prefix, `permitd move` or `permitd restore` (%w); "+
			"see /docs/moving",
			quorum.ErrInvalidNode, err)
	case "REFUSED":
		return fmt.Errorf("%w: %s", quorum.ErrRefused, text)
	case "FORGOT":
		return quorum.ErrForgot
	case "NOAUTH":
		return fmt.Errorf("%w: Redis requires a password: redis://user:password@host:port", quorum.ErrInvalidNode)
	case "WRONGPASS":
		return fmt.Errorf("%w: wrong user or password for Redis, or the user is disabled", quorum.ErrInvalidNode)
	case "NOPERM":
		return fmt.Errorf("%w: the Redis user lacks an ACL permission: %w", quorum.ErrInvalidNode, err)
	}
	if advice[word] != "" {
		return fmt.Errorf("%s (%w)", advice[word], err)
	}
	return err
}
