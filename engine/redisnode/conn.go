package redisnode

import (
	"context"
	"crypto/sha1"
	"embed"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/internal/bulk"
	"github.com/permitd/permitd/engine/internal/millis"
	"github.com/permitd/permitd/engine/quorum"
)

//go:embed *.lua
var files embed.FS

// script is a Lua file and its SHA-1, by which Redis knows it.
type script struct{ text, hash string }

var (
	promiseScript = embedded("promise.lua")
	reportScript  = embedded("report.lua")
	readScript    = embedded("read.lua")
	writeScript   = embedded("write.lua")
	putScript     = embedded("put.lua")
	endScript     = embedded("end.lua")
	leaveScript   = embedded("leave.lua")
	roomScript    = embedded("room.lua")
	rightsScript  = embedded("rights.lua")
)

func embedded(name string) *script {
	text, err := files.ReadFile(name)
	if err != nil {
		panic(err) // The script is part of the program.
	}
	return &script{string(text), fmt.Sprintf("%x", sha1.Sum(text))}
}

// conn is one connection. It never connects again by itself.
type conn struct {
	node   *Node
	addr   string
	wire   net.Conn
	client *redis.Client
	redis  *redis.Conn
	limits *pieceLimits

	stop     func() // stop ends watchAddress, watchSentinels and watchHosts.
	watching sync.WaitGroup
	obsolete atomic.Pointer[error] // obsolete says why the server is no longer the node.
	unheard  atomic.Value          // unheard is the string for quorum.Record.Unheard.

	id         string // id is the server's run_id.
	run        string // run is what server.run returned.
	durable    bool   // durable is server.durable.
	replicated bool   // replicated is what server.replicated returned.
	declared   bool   // declared is quorum.Cluster.Durable, as of the last promise.
	lowMemory  bool
	full       bool   // full is as of the last reading of the record.
	warning    string // warning is as of that reading, too.
	scale      int    // scale sizes the next page. See package bulk.
	entrySize  int    // entrySize is the average size of an entry of the last page, in bytes.

	promise  quorum.Promise // promise is the promise that promised has as text.
	promised string
	args     []any // args has the arguments of the last command. Its memory is used again.
}

// prepare checks the server and the user's rights, and loads the scripts.
func (c *conn) prepare(ctx context.Context) error {
	defer c.closeAfter(ctx)()
	pipe := c.redis.Pipeline()
	question := queueServerQuery(ctx, pipe)
	var loaded []*redis.StringCmd
	scripts := []*script{
		rightsScript, roomScript, promiseScript, reportScript, readScript, writeScript, putScript, endScript,
		leaveScript,
	}
	for _, script := range scripts {
		loaded = append(loaded, pipe.ScriptLoad(ctx, script.text))
	}
	missing := pipe.EvalSha(ctx, rightsScript.hash, []string{c.node.state, c.node.reload})
	promised := pipe.HGet(ctx, c.node.state, ".promised")
	_, err := pipe.Exec(ctx)
	s, err := question.answer(c.node.mode, err)
	if err != nil {
		return err
	}
	for _, load := range loaded {
		if err := load.Err(); err != nil {
			return explain(err)
		}
	}
	if list, err := missing.StringSlice(); err != nil {
		return explain(err)
	} else if len(list) > 0 {
		return fmt.Errorf("%w: the Redis user may not run %s",
			quorum.ErrInvalidNode, strings.ToUpper(strings.Join(list, ", ")))
	}
	if err := promised.Err(); err != nil && !errors.Is(err, redis.Nil) {
		return explain(err)
	}
	_, _, before := cutPromised(promised.Val())
	c.id = s.info["run_id"]
	c.limits = c.node.limitsOf(c.id)
	c.run = s.run(before)
	c.durable = s.durable
	c.replicated = s.replicated()
	return nil
}

// closeAfter closes the connection when ctx ends before the function that it returns is called.
func (c *conn) closeAfter(ctx context.Context) (stop func() bool) {
	return context.AfterFunc(ctx, func() { _ = c.wire.Close() })
}

func (c *conn) Close() error {
	// The socket is closed first, which ends a call that is under way.
	_ = c.wire.Close()
	c.stop()
	c.watching.Wait()
	return errors.Join(c.redis.Close(), c.client.Close())
}

// call runs a script with c.args, which begin begins.
func (c *conn) call(ctx context.Context) (any, error) {
	defer c.closeAfter(ctx)()
	// The arguments may keep a large part of a reload alive.
	defer clear(c.args)
	cmd := redis.NewCmd(ctx, c.args...)
	if err := c.redis.Process(ctx, cmd); err != nil {
		return nil, explain(err)
	}
	return cmd.Val(), nil
}

// begin starts the arguments of a script.
func (c *conn) begin(script *script, args ...any) {
	c.args = append(c.args[:0], "EVALSHA", &script.hash, 2, &c.node.state, &c.node.reload)
	c.args = append(c.args, args...)
}

func (c *conn) Record(ctx context.Context) (quorum.Record, error) {
	if err := c.obsolete.Load(); err != nil {
		return quorum.Record{}, c.leave(ctx, *err)
	}
	shown := c.node.trail.lastBatch()
	defer c.closeAfter(ctx)()
	pipe := c.redis.Pipeline()
	question := queueServerQuery(ctx, pipe)
	answer := pipe.EvalSha(ctx, promiseScript.hash, []string{c.node.state, c.node.reload}, c.run, c.durable)
	room := pipe.EvalSha(ctx, roomScript.hash, nil)
	_, err := pipe.Exec(ctx)
	s, err := question.answer(c.node.mode, err)
	if err != nil {
		return quorum.Record{}, err
	}
	if s.run(c.run) != c.run || s.durable != c.durable || (c.declared && s.replicated() != c.replicated) {
		return quorum.Record{}, errors.New("its replication or its appendfsync was changed")
	}
	c.replicated = s.replicated()
	values, err := answer.Slice()
	if err != nil {
		return quorum.Record{}, explain(err)
	}
	c.full = redis.HasErrorPrefix(room.Err(), "OOM")
	c.warning = s.warning(c.full)
	c.lowMemory = s.lowMemory()
	if s.hadReplicas() {
		c.node.mayMove.Store(true)
	}
	record, _ := c.record(values)
	return c.distrustIfOutdated(ctx, record, shown)
}

func (c *conn) Promise(ctx context.Context, p quorum.Promise, cluster quorum.Cluster) (quorum.Record, error) {
	shown := c.node.trail.lastBatch()
	c.declared = cluster.Durable
	c.begin(promiseScript, c.run, c.keepsData(c.declared), p.Term, p.Replica, cluster.Name, cluster.Formerly)
	answer, err := c.call(ctx)
	if err != nil {
		return quorum.Record{}, err
	}
	values, _ := answer.([]any)
	record, outcome := c.record(values)
	switch outcome {
	case "refused":
		return record, fmt.Errorf("%w: term %d, replica %s",
			quorum.ErrRefused, record.Promised.Term, record.Promised.Replica)
	case "other cluster":
		return record, fmt.Errorf("%w: %s", quorum.ErrOtherCluster, record.Cluster)
	}
	if err := c.stillMaster(ctx); err != nil {
		return record, err
	}
	return c.distrustIfOutdated(ctx, record, shown)
}

// keepsData says whether the node keeps its data in a restart. What the operator declares does not hold if a replica
// may take its place.
func (c *conn) keepsData(declared bool) bool { return c.durable || (declared && !c.replicated) }

// Report implements quorum.Reporter.
func (c *conn) Report(ctx context.Context, report quorum.Report, durable bool) error {
	if !report.Seen {
		return nil
	}
	givenUp := ""
	if report.GivenUp != "" {
		givenUp = fmt.Sprintf("%d %s", report.GivenUpAt, report.GivenUp)
	}
	c.begin(reportScript, c.run, c.keepsData(durable), report.Longest.Milliseconds(), report.Term, givenUp,
		report.Newest, report.WitnessTerm, report.RivalTerm, report.Witnesses)
	_, err := c.call(ctx)
	return err
}

// record reads the answer of promise.lua.
func (c *conn) record(values []any) (record quorum.Record, outcome string) {
	text := func(i int) string {
		s, _ := values[i].(string) // A missing field is nil.
		return s
	}
	integer := func(s string) int64 {
		n, _ := strconv.ParseInt(s, 10, 64) // An empty text counts as 0.
		return n
	}
	record = quorum.Record{
		Remembers: text(1) == "1", Cluster: text(3), Parts: int(integer(text(5))),
		Leader: text(6), Longest: millis.Parse(text(7)),
		Time: time.Unix(integer(text(8)), integer(text(9))*1000), Durable: c.durable, Full: c.full, Bulk: true,
		LowMemory: c.lowMemory, Server: c.id, FailsOver: c.node.FailsOver(), WriteBytesMax: c.limits.write.load(),
	}
	record.Unheard, _ = c.unheard.Load().(string)
	hosts, _ := c.node.survey.Load().(survey)
	record.HostsDown = hosts.down
	warnings := []string{c.warning, hosts.warning, c.node.login.file.warning()}
	record.Warning = strings.Join(slices.DeleteFunc(warnings, func(w string) bool { return w == "" }), "; ")
	term, replica, run := cutPromised(text(2))
	record.Promised = quorum.Promise{Term: term, Replica: replica}
	record.Original = run == c.run
	record.Left = c.id != "" && text(13) == c.id // Some services show no run_id.
	if last := strings.Fields(text(4)); len(last) == 3 {
		record.Last = quorum.Last{
			Term:   integer(last[0]),
			Number: integer(last[1]),
			Clock:  time.Duration(integer(last[2])),
		}
	}
	if longest, term, ok := strings.Cut(text(10), " "); ok {
		record.Report = quorum.Report{Seen: true, Longest: millis.Parse(longest), Term: integer(term)}
	}
	if at, names, ok := strings.Cut(text(11), " "); ok {
		record.Report.GivenUp = names
		record.Report.GivenUpAt = integer(at)
	}
	if words := strings.Fields(text(12)); len(words) >= 3 {
		record.Report.Newest = integer(words[0])
		record.Report.WitnessTerm = integer(words[1])
		record.Report.RivalTerm = integer(words[2])
		slices.Sort(words[3:])
		record.Report.Witnesses = strings.Join(words[3:], " ")
	}
	return record, text(0)
}

// cutPromised splits the field .promised.
func cutPromised(promised string) (term int64, replica, run string) {
	number, rest, _ := strings.Cut(promised, " ")
	run, replica, _ = strings.Cut(rest, " ")
	term, _ = strconv.ParseInt(number, 10, 64) // An empty text counts as 0.
	return term, replica, run
}

// proof is the field .promised if p still holds. It is made once for many calls.
func (c *conn) proof(p quorum.Promise) *string {
	if c.promise != p {
		c.promise = p
		c.promised = strconv.FormatInt(p.Term, 10) + " " + c.run + " " + p.Replica
	}
	return &c.promised
}

// number is how the field .last begins.
func number(l quorum.Last) string {
	b := strconv.AppendInt(make([]byte, 0, 32), l.Term, 10)
	return string(append(strconv.AppendInt(append(b, ' '), l.Number, 10), ' '))
}

// lastOf is the field .last.
func lastOf(l quorum.Last) string { return number(l) + strconv.FormatInt(int64(l.Clock), 10) }

func (c *conn) Read(
	ctx context.Context, p quorum.Promise, cursor string, check bool,
) (page []quorum.Entry, next string, remembers bool, err error) {
	if check {
		remembers, err := c.checkPromise(ctx, p)
		if err != nil {
			return nil, "", false, err
		}
		if c.addressMoved(ctx, confirmProbeMax) {
			return nil, "", false, c.leave(ctx, errAddressMoved)
		}
		return nil, "", remembers, c.stillMaster(ctx)
	}
	read := c.scan
	if cursor == "" || c.entrySize > smallEntryMax || c.limits.read.load() > 0 {
		read = c.scanBounded
	}
	if cursor == "" {
		cursor = "0"
		c.scale = 1
	}
	began := time.Now()
	fields, next, remembers, err := read(ctx, p, cursor)
	if err != nil {
		return nil, "", false, c.limits.read.lowerIfDropped(err, c.pageBytes())
	}
	page = make([]quorum.Entry, 0, len(fields)/2)
	size := 0
	for i := 0; i+1 < len(fields); i += 2 {
		size += len(fields[i]) + len(fields[i+1])
		if !strings.HasPrefix(fields[i], ".") {
			page = append(page, quorum.Entry{Key: fields[i], Value: fields[i+1]})
		}
	}
	c.scale = bulk.Next(c.scale, time.Since(began))
	c.entrySize = size / max(1, len(page))
	if next == "0" {
		next = ""
	}
	return page, next, remembers, nil
}

// checkPromise fails unless p is still the node's promise, and reports whether the node remembers.
func (c *conn) checkPromise(ctx context.Context, p quorum.Promise) (remembers bool, err error) {
	c.begin(readScript, c.proof(p), "")
	answer, err := c.call(ctx)
	if err != nil {
		return false, err
	}
	values, _ := answer.([]any)
	return values[0] == int64(1), nil
}

// smallEntryMax is the average size in bytes up to which a full page is not too large. A page is a random sample of the
// hash, so the next one is much like it.
const smallEntryMax = quorum.PartMax / quorum.MergeMax

// scan reads a page of small entries, several times faster than a script can. A promise that holds afterwards held
// meanwhile.
func (c *conn) scan(
	ctx context.Context, p quorum.Promise, cursor string,
) (fields []string, next string, remembers bool, err error) {
	defer c.closeAfter(ctx)()
	at, err := strconv.ParseUint(cursor, 10, 64)
	if err != nil {
		return nil, "", false, err
	}
	pipe := c.redis.Pipeline()
	scan := pipe.HScan(ctx, c.node.state, at, "", int64(c.scale*quorum.MergeMax))
	check := pipe.EvalSha(ctx, readScript.hash, []string{c.node.state, c.node.reload}, c.proof(p), "")
	if _, err := pipe.Exec(ctx); err != nil {
		return nil, "", false, explain(err)
	}
	fields, at = scan.Val()
	values, _ := check.Val().([]any)
	return fields, strconv.FormatUint(at, 10), values[0] == int64(1), nil
}

// scanBounded reads a page with a script, which also counts its bytes.
func (c *conn) scanBounded(
	ctx context.Context, p quorum.Promise, cursor string,
) (fields []string, next string, remembers bool, err error) {
	c.begin(readScript, c.proof(p), cursor, c.scale*quorum.MergeMax, c.pageBytes())
	limited := c.limits.read.load() > 0
	if limited {
		c.args = append(c.args, smallValueMax)
	}
	answer, err := c.call(ctx)
	if err != nil {
		return nil, "", false, err
	}
	values, _ := answer.([]any)
	next, _ = values[1].(string)
	fields, err = redis.NewCmdResult(values[2], nil).StringSlice()
	if err != nil || !limited || !slices.Contains(fields, "") {
		return fields, next, values[0] == int64(1), err
	}
	remembers, err = c.fetchOmitted(ctx, p, fields)
	return fields, next, remembers, err
}

func (c *conn) Write(ctx context.Context, p quorum.Promise, prev, last quorum.Last, entries []quorum.Entry) error {
	deleted := 0
	c.begin(writeScript, c.proof(p), number(prev), &deleted)
	for i := range entries {
		if entries[i].Value == "" {
			c.args = append(c.args, &entries[i].Key) // a pointer costs no allocation
			deleted++
		}
	}
	c.args = append(c.args, ".last", lastOf(last))
	c.add(entries)
	return c.explainWrite(c.store(ctx, last), entries)
}

// store is call for a script that makes last the node's newest batch.
func (c *conn) store(ctx context.Context, last quorum.Last) error {
	_, err := c.call(ctx)
	if err == nil {
		c.node.trail.setLastBatch(last)
	}
	return err
}

// add appends the keys that have a value.
func (c *conn) add(entries []quorum.Entry) {
	for i := range entries {
		if entries[i].Value != "" {
			c.args = append(c.args, &entries[i].Key, &entries[i].Value)
		}
	}
}

func (c *conn) Put(ctx context.Context, p quorum.Promise, i int, entries []quorum.Entry) error {
	c.begin(putScript, c.proof(p), i)
	c.add(entries)
	_, err := c.call(ctx)
	return c.explainWrite(err, entries)
}

func (c *conn) End(ctx context.Context, p quorum.Promise, parts int, last quorum.Last) error {
	c.begin(endScript, c.proof(p), parts, lastOf(last))
	return c.store(ctx, last)
}
