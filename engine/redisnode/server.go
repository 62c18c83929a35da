package redisnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/quorum"
)

// This file judges from INFO and CONFIG GET whether a Redis server is usable, and whether it may have lost writes.

// serverInfo is what INFO and CONFIG GET return.
type serverInfo struct {
	foundBy string // foundBy is address.mode.
	info    map[string]string
	config  map[string]string // config is empty if the user may not run CONFIG GET.

	// switchedOn says that appendonly seems to have been switched on since Redis started.
	switchedOn bool
	// firstFilePending says that appendonly was switched on, and that Redis has not completed its first file.
	firstFilePending bool
}

// serverQuery is the INFO and CONFIG GET that go with each reading of the record.
type serverQuery struct {
	info   *redis.StringCmd
	config *redis.MapStringStringCmd
}

// queueServerQuery queues INFO, and also CONFIG GET if withConfig is set.
func queueServerQuery(ctx context.Context, pipe redis.Pipeliner, withConfig bool) serverQuery {
	info := pipe.Info(ctx)
	// Redis 6 refuses a second parameter, but its INFO still arrives, so checkUsable can name its version.
	config := redis.NewMapStringStringCmd(ctx, "config", "get", "*appendfsync*", "io-threads")
	if withConfig {
		_ = pipe.Process(ctx, config) // A pipeline only queues the command.
	}
	return serverQuery{info, config}
}

// result reads the answers. failed is what Exec returned: the error of any command, or of the connection.
func (q serverQuery) result(foundBy string, failed error) (serverInfo, error) {
	text := q.info.Val()
	if text == "" {
		return serverInfo{}, explain(cmp.Or(q.info.Err(), failed))
	}
	s := serverInfo{foundBy: foundBy, info: parseInfo(text), config: q.config.Val()}
	return s, s.checkUsable()
}

// parseInfo returns the fields of an answer to INFO.
func parseInfo(text string) map[string]string {
	info := map[string]string{}
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), ":")
		info[key] = value
	}
	return info
}

var errNoCluster = fmt.Errorf("%w: it does not run in cluster mode: write redis:// instead of redis+cluster://",
	quorum.ErrInvalidNode)

// checkUsable returns why permitd cannot use this Redis, or nil.
func (s serverInfo) checkUsable() error {
	version, _, _ := strings.Cut(s.info["redis_version"], ".") // Valkey has it, too: 7.2.4
	major, _ := strconv.Atoi(version)
	mode := cmp.Or(s.info["redis_mode"], s.info["server_mode"]) // the second is Valkey's
	// run_id is not required, because master_replid also changes in a restart.
	missing := slices.DeleteFunc([]string{"redis_version", "role", "loading"}, func(field string) bool {
		return s.info[field] != ""
	})
	switch {
	case len(missing) > 0 && mode != sentinel:
		return fmt.Errorf("%w: its INFO lacks %s; such a server is not supported, permitd needs Redis or Valkey",
			quorum.ErrInvalidNode, strings.Join(missing, " and "))
	case major < 7:
		return fmt.Errorf("%w: it is Redis %s, permitd needs 7.0 or newer, or Valkey",
			quorum.ErrInvalidNode, s.info["redis_version"])
	case mode == sentinel:
		return fmt.Errorf("%w: it runs in sentinel mode: write all Sentinels as one node, redis+sentinel://host+host+host/master",
			quorum.ErrInvalidNode)
	case mode == cluster && s.foundBy != cluster:
		return fmt.Errorf("%w: it runs in cluster mode: write the cluster as one node, redis+cluster://host+host+host",
			quorum.ErrInvalidNode)
	case mode != cluster && s.foundBy == cluster:
		return errNoCluster
	case s.info["role"] != "master" && s.foundBy != standalone:
		return errors.New("a failover is under way")
	case s.info["role"] != "master":
		return fmt.Errorf("%w: it is a replica of %s, permitd needs masters",
			quorum.ErrInvalidNode, s.info["master_host"])
	case strings.HasPrefix(s.info["maxmemory_policy"], "allkeys-"):
		// The volatile-* policies are safe: they evict only keys with a TTL, and ours have none.
		return fmt.Errorf("%w: its maxmemory-policy is %s, so it may drop leases; set it to noeviction or volatile-lru",
			quorum.ErrInvalidNode, s.info["maxmemory_policy"])
	case s.info["loading"] != "0":
		return errors.New("it is still loading its data")
	}
	return nil
}

// memory returns the used memory and its limit, in bytes. A limit of 0 means none.
func (s serverInfo) memory() (used, limit int64) {
	used, _ = strconv.ParseInt(s.info["used_memory"], 10, 64)
	limit, _ = strconv.ParseInt(s.info["maxmemory"], 10, 64)
	return used, limit
}

// headroomMin is twice what the lease history can add between two looks at a Redis.
const headroomMin = 8 << 20

func (s serverInfo) lowMemory() bool {
	used, limit := s.memory()
	return limit > 0 && limit-used < max(limit/10, headroomMin)
}

// warning is what is wrong with a Redis that works.
func (s serverInfo) warning(full bool) string {
	used, limit := s.memory()
	var warnings []string
	if full {
		warnings = append(warnings, "its maxmemory is used up: raise it")
	} else if limit > 0 && used > limit/10*9 {
		warnings = append(warnings, fmt.Sprintf("over 90%% of its maxmemory of %d MB is used: raise it before new leases are refused",
			limit>>20))
	}
	if s.hasReplicas() && s.foundBy == standalone {
		warnings = append(warnings, "it has replicas: one that is promoted may lack the latest leases, so it does not count as durable")
	}
	if s.answersEarly() && !s.replicated() {
		warnings = append(warnings,
			"with io-threads above 1, this version can answer before it has flushed a write, so it does not count as durable")
	}
	if s.info["run_id"] == "" && s.info["master_replid"] == "" { // rule: a Redis that hides its restarts is warned of
		warnings = append(warnings,
			"its INFO has neither run_id nor master_replid, so a restart that loses leases can go unnoticed")
	}
	return strings.Join(warnings, "; ")
}

func (s serverInfo) hasReplicas() bool { return cmp.Or(s.info["connected_slaves"], "0") != "0" }

// replicated reports a sign of replication. The next process at this address may then have an older copy of the data,
// whatever appendfsync or the operator says.
func (s serverInfo) replicated() bool {
	return s.foundBy != standalone || s.wasReplica() || s.hasReplicas()
}

// hadReplicas is like replicated, but also holds for a primary whose last replica was promoted. Redis keeps the backlog
// for an hour after that.
func (s serverInfo) hadReplicas() bool { return s.replicated() || s.info["repl_backlog_active"] == "1" }

// wasReplica reports whether this Redis was a replica of another since it was started. Redis forgets that when it
// frees its backlog, by default after an hour without replicas.
func (s serverInfo) wasReplica() bool { return strings.Trim(s.info["master_replid2"], "0") != "" }

// incarnationID returns an ID that changes whenever Redis may have got other data: when it restarts or has been a
// replica. before is an earlier ID, which is kept if neither has happened. master_replid alone would change too often:
// also when the first Redis replica connects, redis-cli --rdb for instance, or an hour after the last has gone.
func (s serverInfo) incarnationID(before string) string {
	id, replid := s.info["run_id"], s.info["master_replid"]
	if id == "" { // rule: without a run_id, each new master_replid counts as a restart
		return ":" + replid
	}
	if strings.HasPrefix(before, id+":") && !s.wasReplica() {
		return before
	}
	return id + ":" + replid
}
