package redisnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/internal/errno"
	"github.com/permitd/permitd/engine/quorum"
)

// Behind Sentinel or in a Redis Cluster, a node's master can change. This file finds the present one by asking the
// hosts that the address lists, and keeps asking them while a connection is open.

const (
	// lookupTimeout is less than package quorum allows a call, so that the error can name the silent hosts.
	lookupTimeout  = 1500 * time.Millisecond
	lookupEvery    = time.Second     // lookupEvery is how often an open connection asks the Sentinels again.
	hostCheckEvery = 5 * time.Second // hostCheckEvery is how often all listed hosts are checked.
)

var errFailedOver = errors.New("its Sentinels have chosen another master")

// answer is what a listed host says about the master.
type answer struct {
	host, master string
	// ids has the IDs of all members of the host's cluster, its own first. It is nil if the user may not ask for them.
	ids []string
	err error
}

// askAll calls askHost for all hosts in parallel, and returns their answers sorted by host. It stops waiting after
// limit, or when enough returns true for the answers so far. enough may be nil.
func askAll(
	ctx context.Context,
	limit time.Duration,
	hosts []string,
	askHost func(context.Context, string) answer,
	enough func([]answer) bool,
) (answers []answer) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("no answer within %v", limit))
	defer cancel()
	arrived := make(chan answer, len(hosts))
	for _, host := range hosts {
		asking.Go(func() {
			a := askHost(ctx, host)
			a.host = host
			if a.err != nil {
				a.master = ""
				a.err = cmp.Or(context.Cause(ctx), a.err)
			}
			arrived <- a
		})
	}
	for len(answers) < len(hosts) && (enough == nil || !enough(answers)) {
		answers = append(answers, <-arrived)
	}
	// The order must be stable, because a reason is logged whenever its text changes.
	slices.SortFunc(answers, func(a, b answer) int { return strings.Compare(a.host, b.host) })
	return answers
}

// lookup returns the current address of Redis. A member of a cluster refuses to answer when it is cut off, so one
// answer is enough. A Sentinel that is cut off still names the old master, so more than half of the Sentinels must
// agree. Otherwise a replaced master and its successor could both have a complete record, and one node would vote in
// two quorums. The failover client of go-redis would not do: it believes one Sentinel, and reconnects by itself.
func (n *Node) lookup(ctx context.Context) (string, error) {
	switch n.mode {
	case standalone:
		return n.hosts[0], nil
	case cluster:
		return n.slotOwner(ctx, askAll(ctx, memberLookupTimeout, n.hosts, n.askMember, nil))
	}
	needed := len(n.hosts)/2 + 1
	agreed := func(answers []answer) bool { return namedBy(needed, answers) != "" }
	answers := askAll(ctx, lookupTimeout, n.hosts, n.askSentinel, agreed)
	if master := namedBy(needed, answers); master != "" {
		return master, nil
	}
	return "", lookupError(fmt.Sprintf("%d of its Sentinels must name the same master", needed), needed, answers)
}

// namedBy returns a master that at least needed answers name, or "".
func namedBy(needed int, answers []answer) string {
	votes := map[string]int{}
	for _, a := range answers {
		votes[a.master]++
		if a.err == nil && votes[a.master] == needed {
			return a.master
		}
	}
	return ""
}

// lookupError explains a lookup that needed more answers. It is a quorum.ErrInvalidNode if too few hosts can ever
// answer.
func lookupError(failure string, needed int, answers []answer) error {
	usable := len(answers)
	for _, a := range answers {
		if errors.Is(a.err, quorum.ErrInvalidNode) {
			usable--
			if usable < needed {
				return fmt.Errorf("%s: %w", a.host, a.err)
			}
		}
	}
	return fmt.Errorf("%s (%s)", failure, describe(answers))
}

func describe(answers []answer) string {
	var texts []string
	for _, a := range answers {
		if cause := errno.Of(a.err); cause != 0 {
			// The bare cause leaves out the addresses.
			a.err = cause
		}
		if a.err != nil {
			texts = append(texts, a.host+": "+a.err.Error())
		} else {
			texts = append(texts, a.host+" names "+a.master)
		}
	}
	return strings.Join(texts, ", ")
}

func hostsOf(answers []answer) string {
	var hosts []string
	for _, a := range answers {
		hosts = append(hosts, a.host)
	}
	return strings.Join(hosts, " and ")
}

// askSentinel asks a Sentinel for the master's address. If the Sentinel wants a login and the URL has none for
// Sentinels, the master's login is tried.
func (n *Node) askSentinel(ctx context.Context, host string) answer {
	queryMaster := func(as login) (master []string, _ error) {
		err := n.query(ctx, host, as, func(c *redis.Client) (err error) {
			master, err = c.Do(ctx, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", n.group).StringSlice()
			return err
		})
		return master, err
	}
	master, err := queryMaster(n.sentinelLogin)
	if redis.HasErrorPrefix(err, "NOAUTH") {
		master, err = queryMaster(n.login)
	}
	switch {
	case redis.IsAuthError(err):
		return answer{err: fmt.Errorf("%w: this Sentinel requires different credentials: "+
			"add ?sentinel_password=… to the URL, and &sentinel_username=… for an ACL user",
			quorum.ErrInvalidNode)}
	case redis.HasErrorPrefix(err, "unknown command"):
		return answer{err: fmt.Errorf("%w: this is not a Sentinel; Sentinels usually listen on port 26379",
			quorum.ErrInvalidNode)}
	case err != nil && !errors.Is(err, redis.Nil):
		return answer{err: explain(err)}
	case len(master) != 2:
		return answer{err: fmt.Errorf("%w: this Sentinel has no master named %s; see redis-cli SENTINEL MASTERS",
			quorum.ErrInvalidNode, n.group)}
	}
	return answer{master: net.JoinHostPort(master[0], master[1])}
}

// query calls do with a connection of its own. If the host refuses the login of a file, do may be called again.
func (n *Node) query(ctx context.Context, host string, as login, do func(*redis.Client) error) error {
	return as.try(host, func(as login) error { return n.queryOnce(ctx, host, as, do) })
}

func (n *Node) queryOnce(ctx context.Context, host string, as login, do func(*redis.Client) error) error {
	d := dialer{node: n}
	wire, err := d.dial(ctx, host)
	if err != nil {
		return d.explain(err)
	}
	defer context.AfterFunc(ctx, func() { _ = wire.Close() })()
	client := clientOn(wire, options(host, as, 0))
	defer func() { // Nothing was written, so errors do not matter.
		_ = wire.Close()
		_ = client.Close()
	}()
	return d.explain(do(client))
}

// stillMaster returns an error unless the Sentinels, if there are any, still name this connection's Redis. A master
// that they have replaced takes writes until one of them reaches it, and must not vote beside its successor.
func (c *conn) stillMaster(ctx context.Context) error {
	if c.node.mode != sentinel {
		return nil
	}
	addr, err := c.node.lookup(ctx)
	if err == nil && addr != c.addr {
		return errFailedOver
	}
	return err
}

// watchSentinels ends the connection when the Sentinels have chosen another master, but not when they are silent.
func (c *conn) watchSentinels(ctx context.Context) {
	for sleep(ctx, lookupEvery) {
		if err := c.stillMaster(ctx); errors.Is(err, errFailedOver) {
			c.obsolete.Store(&err)
			return
		}
	}
}

// hostHealth is the health of a node's Sentinels or listed members.
type hostHealth struct {
	down    int // down counts the hosts that do not say where the master is.
	warning string
}

// watchHosts warns of Sentinels and members that fail. An open connection does not need them, so nobody would notice
// before the next connection fails.
//
// Members that disagree end the connection, which may have been made while only a member of another Redis Cluster
// answered. Once all members have agreed, the connection is known to be right, and a disagreement is only a warning.
func (c *conn) watchHosts(ctx context.Context) {
	n := c.node
	ids := c.node.clusterIDs()
	agreed := false
	askHost, kind := n.askSentinel, "Sentinels"
	if n.mode == cluster {
		askHost, kind = n.askMember, "listed members"
	}
	for more := true; more; more = sleep(ctx, hostCheckEvery) {
		answers := askAll(ctx, lookupTimeout, n.hosts, askHost, nil)
		failed := slices.DeleteFunc(slices.Clone(answers), func(a answer) bool { return a.err == nil })
		found := hostHealth{down: len(failed)}
		if found.down > 0 {
			found.warning = fmt.Sprintf("cannot ask %d of its %d %s (%s)",
				found.down, len(answers), kind, describe(failed))
		}
		if n.mode == cluster && found.down < len(answers) {
			_, err := n.slotOwner(ctx, answers)
			switch {
			case err == nil && otherCluster(n.clusterIDs(), ids):
				c.obsolete.Store(new(errors.New("all its listed members now belong to another Redis cluster")))
			case err == nil:
				ids = n.clusterIDs()
				agreed = agreed || found.down == 0
				if agreed {
					failed = nil
				}
				c.unansweredHosts.Store(hostsOf(failed))
			case agreed:
				found = hostHealth{down: max(1, found.down), warning: err.Error()}
			default:
				c.obsolete.Store(&err)
			}
		}
		if ctx.Err() == nil {
			n.hostHealth.Store(found)
		}
	}
}

// sleep waits for d, and reports whether ctx is still alive.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
