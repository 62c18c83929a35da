package format1

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/semaphore"
)

// A Redis node of format 1 has these keys, among others. ERA is a number that grew whenever the node was refilled after
// a loss of data. Only keys of the current era count. Times are microseconds on the node's clock.
//
//	PREFIX:node           hash: the cluster, the node's era, and Redis's run_id when the node last had all data
//	PREFIX:sem:ERA:NAME   hash: definition, data, state, lease:ID
//	PREFIX:reg:ERA:NAME   hash: definition and data of a cluster-wide value
//	PREFIX:cool:ERA:NAME  sorted set: "SLOTS ID" by the end of min_hold
//	PREFIX:gone:ERA:*     hashes: recent releases by "ID ERA:NAME"
//	PREFIX:blob:SHA256    hash: the pieces of a module

// RedisNode is the little that this package needs of a node's client. A package that names the type redis.Client
// takes seconds longer to compile.
type RedisNode struct {
	RedisCommands
	Addr string
	// Scan lists the keys that match a pattern.
	Scan func(ctx context.Context, pattern string) RedisKeys
}

// RedisCommands is the part of a *redis.Client that this package uses.
type RedisCommands interface {
	HGet(ctx context.Context, key, field string) *redis.StringCmd
	HGetAll(ctx context.Context, key string) *redis.MapStringStringCmd
	Info(ctx context.Context, sections ...string) *redis.StringCmd
	PubSubNumSub(ctx context.Context, channels ...string) *redis.MapStringIntCmd
	Time(ctx context.Context) *redis.TimeCmd
	ZRangeWithScores(ctx context.Context, key string, start, stop int64) *redis.ZSliceCmd
}

// RedisKeys is the part of a *redis.ScanIterator that this package uses.
type RedisKeys interface {
	Vals(ctx context.Context) iter.Seq[string]
	Err() error
}

// OnRedis reports whether a node has data of format 1. Some errors of Redis mean no: a user who may not read the keys
// cannot have written them, and release 0.1 did not run in cluster mode.
func OnRedis(ctx context.Context, node RedisCommands, prefix string) (bool, error) {
	used, err := node.HGet(ctx, prefix+":node", "ever_ok").Result()
	refused := func(word string) bool { return redis.HasErrorPrefix(err, word) }
	refusals := []string{"NOPERM", "WRONGTYPE", "MOVED", "ASK", "CLUSTERDOWN"}
	if errors.Is(err, redis.Nil) || slices.ContainsFunc(refusals, refused) {
		return false, nil
	}
	return used == "1", err
}

// ReadRedis converts a cluster, all of whose nodes must answer. durable says that a restart of Redis loses no write. If
// a majority may have lost writes, the state pauses grants for the longest TTL, as the old release would have. The
// error wraps [ErrInUse] if an old server is seen to be connected.
func ReadRedis(ctx context.Context, nodes []RedisNode, prefix string, durable bool) (*State, error) {
	var snapshots []*snapshot
	cluster := ""
	trusted := 0
	for _, node := range nodes {
		r := &redisReader{snapshot: newSnapshot(), client: node, prefix: prefix + ":"}
		if err := r.read(ctx, len(nodes)); err != nil {
			return nil, fmt.Errorf("%s: %w", node.Addr, err)
		}
		cluster = cmp.Or(cluster, r.cluster)
		if r.cluster != "" && r.cluster != cluster {
			return nil, fmt.Errorf(
				"%s belongs to another cluster than the nodes before it: list the nodes that the old servers used",
				node.Addr)
		}
		if r.complete || (durable && r.cluster != "") {
			trusted++
		}
		snapshots = append(snapshots, r.snapshot)
	}
	merged := merge(snapshots)
	if trusted <= len(nodes)/2 {
		pause := max(merged.longestTTL, time.Minute)
		merged.pauseFor(pause, "most Redis nodes were restarted or emptied, and may have lost leases")
	}
	return convert(merged)
}

type redisReader struct {
	*snapshot
	client               RedisNode
	prefix, cluster, era string
	now                  time.Duration
	malformed            bool
}

func (r *redisReader) read(ctx context.Context, clusterSize int) error {
	// Every server of release 0.1 subscribes to this channel. If the ACL forbids PUBSUB, the check is skipped.
	if channel := r.prefix + "wake:*"; r.client.PubSubNumSub(ctx, channel).Val()[channel] > 0 {
		return ErrInUse
	}
	record := r.client.HGetAll(ctx, r.prefix+"node")
	clock := r.client.Time(ctx)
	info := r.client.Info(ctx, "server")
	node := record.Val()
	if err := cmp.Or(record.Err(), clock.Err(), info.Err()); err != nil || node["ever_ok"] != "1" {
		return err
	}
	if node["n"] != strconv.Itoa(clusterSize) {
		return fmt.Errorf("the old cluster had %s nodes, not %d: list the nodes that the old servers used",
			node["n"], clusterSize)
	}
	eras := strings.Split(node["known"], ",")
	index := r.int(node["index"])
	r.now = microseconds(clock.Val().UnixMicro())
	r.fence = r.int(cmp.Or(node["floor"], "0"))
	r.longestTTL = r.time(cmp.Or(node["longest"], "0"))
	r.pauseFor(r.time(cmp.Or(node["wait"], "0"))-r.now, alreadyPaused)
	if r.malformed || index >= int64(len(eras)) {
		return fmt.Errorf("key %q: %w", r.prefix+"node", errRecord)
	}
	r.cluster = node["cluster"]
	r.era = eras[index]
	restarted := !strings.Contains(info.Val(), "run_id:"+node["run_id"]+"\r")
	r.complete = node["state"] == "ok" && !restarted

	seen := map[string]bool{} // SCAN may repeat a key
	keys := r.client.Scan(ctx, r.prefix+"*")
	for key := range keys.Vals(ctx) {
		if seen[key] {
			continue
		}
		seen[key] = true
		if err := r.readKey(ctx, key); err != nil || r.malformed {
			return fmt.Errorf("key %q: %w", key, cmp.Or(err, errRecord))
		}
	}
	return keys.Err()
}

func (r *redisReader) readKey(ctx context.Context, key string) error {
	kind, rest, _ := strings.Cut(strings.TrimPrefix(key, r.prefix), ":")
	name, current := strings.CutPrefix(rest, r.era+":")
	var add func(name string, hash map[string]string)
	switch {
	case kind == "blob":
		add = r.addBlob
	case kind == "sem" && current:
		add = r.addSemaphore
	case kind == "reg" && current:
		add = func(name string, hash map[string]string) { r.values[name] = r.register(hash) }
	case kind == "gone" && current:
		add = r.addReleases
	case kind == "cool" && current:
		members, err := r.client.ZRangeWithScores(ctx, key, 0, -1).Result()
		for _, m := range members {
			f := r.fields(fmt.Sprint(m.Member), 2)
			r.cooling = append(r.cooling, lease{
				semaphore: name,
				id:        f[1],
				slots:     r.slots(f[0]),
				left:      microseconds(int64(m.Score)) - r.now,
			})
		}
		return err
	default:
		return nil
	}
	hash, err := r.client.HGetAll(ctx, key).Result()
	add(name, hash)
	return err
}

func (r *redisReader) addBlob(_ string, pieces map[string]string) {
	var module []byte
	for i := range len(pieces) {
		module = append(module, pieces[strconv.Itoa(i)]...)
	}
	r.addModule(module)
}

func (r *redisReader) register(hash map[string]string) register {
	if hash["definition"] == "" {
		return register{}
	}
	// The fields are 0-1 ballot, 2 limit, 3 min_hold, 4 paused and 5 deleted.
	f := r.fields(hash["definition"], 6)
	return register{ballot: version{counter: r.int(f[0]), nonce: f[1]}, deleted: f[5] == "1", data: hash["data"]}
}

func (r *redisReader) addSemaphore(name string, hash map[string]string) {
	r.definitions[name] = r.register(hash)
	if state := hash["state"]; state != "" {
		// The fields that matter are 0 fence, 3 longest TTL and 5 end of the pause.
		f := r.fields(state, 7)
		r.fence = max(r.fence, r.int(f[0]))
		r.longestTTL = max(r.longestTTL, r.time(f[3]))
		r.pauseFor(r.time(f[5])-r.now, alreadyPaused)
	}
	for field, value := range hash {
		id, isLease := strings.CutPrefix(field, "lease:")
		if !isLease {
			continue
		}
		id, _, _ = strings.Cut(id, " ") // a second attempt has its nonce here
		// The fields are 0 end, 1 fence, 2 revision, 3 slots, 4 nonce, 5-6 owner, 7-8 ballot, 9-10 flags, 11 time of
		// the grant, 12 time of the last change and 13 info.
		f := r.fields(value, 14)
		l := lease{
			semaphore: name,
			id:        id,
			nonce:     f[4],
			owner:     version{r.int(f[5]), f[6]},
			slots:     r.slots(f[3]),
			fence:     r.int(f[1]),
			revision:  r.int(f[2]),
			left:      semaphore.Never,
			age:       r.now - r.time(f[11]),
			info:      f[13],
		}
		if f[0] != "never" {
			l.left = r.time(f[0]) - r.now
		}
		r.leases = append(r.leases, l)
	}
}

func (r *redisReader) addReleases(_ string, hash map[string]string) {
	for field, value := range hash {
		id, name, _ := strings.Cut(field, " "+r.era+":")
		for release := range strings.SplitSeq(value, ",") {
			// The fields that matter are 0 nonce, 1 expiry of this record, 2 "applies to any owner" and 3-4 owner.
			f := r.fields(release, 7)
			owner := version{r.int(f[3]), f[4]}
			if f[2] == "1" {
				owner.counter = math.MaxInt64
			}
			key := attempt{semaphore: name, id: id, nonce: f[0]}
			if r.time(f[1]) > r.now && owner.compare(r.released[key]) >= 0 {
				r.released[key] = owner
			}
		}
	}
}

// fields splits text at spaces into exactly n fields. Like the parsers below, it notes a failure in r.malformed.
func (r *redisReader) fields(text string, n int) []string {
	if f := strings.SplitN(text, " ", n); len(f) == n {
		return f
	}
	r.malformed = true
	return make([]string, n)
}

func (r *redisReader) int(text string) int64 {
	n, err := strconv.ParseUint(text, 10, 63)
	r.malformed = r.malformed || err != nil
	return int64(n)
}

func (r *redisReader) time(text string) time.Duration { return microseconds(r.int(text)) }

// slots parses "0-3,7".
func (r *redisReader) slots(text string) (slots []int) {
	for part := range strings.SplitSeq(text, ",") {
		from, to, _ := strings.Cut(part, "-")
		first, last := r.int(from), r.int(cmp.Or(to, from))
		if first > last || last > slotMax || len(slots) > slotMax {
			r.malformed = true
			return nil
		}
		for n := first; n <= last; n++ {
			slots = append(slots, int(n))
		}
	}
	return slots
}
