// This is the route of ../nethttp with go-chi/httprate. LIMITER_URL is a redis:// URL, and the argument is the port.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/go-chi/httprate"
	"github.com/redis/go-redis/v9"
)

func main() {
	options, err := redis.ParseURL(os.Getenv("LIMITER_URL"))
	if err != nil {
		log.Fatal(err)
	}
	counter := httprate.WithLimitCounter(&redisCounter{redis: redis.NewClient(options)})
	userOf := func(r *http.Request) (string, error) { return r.Header.Get("X-User"), nil }
	limit, window := 1_000_000, time.Minute
	if os.Getenv("ONE_AN_HOUR") != "" {
		limit, window = 1, time.Hour
	}
	http.Handle("GET /search", httprate.LimitBy(limit, window, userOf, counter)(http.HandlerFunc(search)))
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
}

func search(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") }

// redisCounter is an httprate.LimitCounter with one round trip to Redis for each call. It is this benchmark's own, and
// not go-chi/httprate-redis.
type redisCounter struct {
	redis  *redis.Client
	window time.Duration
}

func keyOf(user string, window time.Time) string { return fmt.Sprint(user, ":", window.Unix()) }

func (c *redisCounter) Config(_ int, window time.Duration) { c.window = window }

func (c *redisCounter) Increment(user string, window time.Time) error {
	return c.IncrementBy(user, window, 1)
}

func (c *redisCounter) IncrementBy(user string, window time.Time, amount int) error {
	ctx, key := context.Background(), keyOf(user, window)
	pipeline := c.redis.Pipeline()
	pipeline.IncrBy(ctx, key, int64(amount))
	pipeline.Expire(ctx, key, 2*c.window)
	_, err := pipeline.Exec(ctx)
	return err
}

func (c *redisCounter) Get(user string, current, previous time.Time) (inCurrent, inPrevious int, err error) {
	counts, err := c.redis.MGet(context.Background(), keyOf(user, current), keyOf(user, previous)).Result()
	if err != nil {
		return 0, 0, err
	}
	return countOf(counts[0]), countOf(counts[1]), nil
}

// countOf returns 0 for a missing key.
func countOf(value any) int {
	text, _ := value.(string)
	count, _ := strconv.Atoi(text)
	return count
}
