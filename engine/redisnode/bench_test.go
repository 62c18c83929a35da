package redisnode_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/redisnode/redistest"
)

// BenchmarkWrite compares a node's write of a batch with a plain HSET of the same entries, which have the size of
// leases. Two batches alternate: the first sets all keys, and the second deletes every other key.
func BenchmarkWrite(b *testing.B) {
	for _, size := range []int{1, 10, 100, 1000} {
		var batches [2][]quorum.Entry
		var plain []any
		for i := range size {
			key, value := fmt.Sprintf("l/%026d", i), strings.Repeat("v", 200)
			batches[0] = append(batches[0], quorum.Entry{Key: key, Value: value})
			if i%2 == 1 {
				value = ""
			}
			batches[1] = append(batches[1], quorum.Entry{Key: key, Value: value})
			plain = append(plain, &batches[0][i].Key, &batches[0][i].Value)
		}
		server := redistest.Start(b)
		b.Run(fmt.Sprintf("%d/node", size), func(b *testing.B) {
			conn, vote, last := connectAndLoad(b, nodeAt(b, server.Addr))
			measure(b, server, func() {
				next := quorum.Last{Term: last.Term, Number: last.Number + 1, Clock: last.Clock + time.Microsecond}
				if err := conn.Write(b.Context(), vote, last, next, batches[next.Number%2]); err != nil {
					b.Fatal(err)
				}
				last = next
			})
		})
		b.Run(fmt.Sprintf("%d/hset", size), func(b *testing.B) {
			client := redis.NewClient(&redis.Options{Addr: server.Addr, MaxRetries: -1, Protocol: 2})
			defer func() { _ = client.Close() }()
			conn := client.Conn()
			measure(b, server, func() {
				if err := conn.HSet(b.Context(), "plain", plain...).Err(); err != nil {
					b.Fatal(err)
				}
			})
		})
	}
}

// measure reports the median duration of call, and the processor time that Redis used for each call.
func measure(b *testing.B, server *redistest.Server, call func()) {
	var took []time.Duration
	before := cpuTime(b, server)
	for b.Loop() {
		began := time.Now()
		call()
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	b.ReportMetric(float64(took[len(took)/2].Nanoseconds())/1000, "p50-µs")
	b.ReportMetric(float64((cpuTime(b, server)-before).Nanoseconds())/1000/float64(len(took)), "redis-µs/op")
}

// cpuTime returns the processor time that Redis has used.
func cpuTime(b *testing.B, server *redistest.Server) (total time.Duration) {
	client := redis.NewClient(&redis.Options{Addr: server.Addr})
	defer func() { _ = client.Close() }()
	for line := range strings.Lines(client.Info(b.Context(), "cpu").Val()) {
		var seconds float64
		if n, _ := fmt.Sscanf(line, "used_cpu_user:%f", &seconds); n == 1 {
			total += time.Duration(seconds * 1e9)
		}
		if n, _ := fmt.Sscanf(line, "used_cpu_sys:%f", &seconds); n == 1 {
			total += time.Duration(seconds * 1e9)
		}
	}
	return total
}
