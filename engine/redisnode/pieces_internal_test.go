package redisnode

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// A piece is a single read or write, and a drop is Redis closing the connection during one. A second drop within ten
// minutes limits pieces to half of the dropped size. A timeout limits them to 16 KiB. For ten minutes, that limit then
// follows what the link carries in 0.8 s, and at most doubles with each piece. A limit of 0 means none.

func TestDropsThatAreFarApartSetNoLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var limit pieceLimit

		for range 3 {
			_ = limit.lowerIfDropped(io.EOF, 1<<20)
			time.Sleep(time.Hour)
		}

		if got := limit.bytesMax(); got != 0 {
			t.Errorf("after three drops in three hours, the limit is %d bytes, want none", got)
		}
	})
}

func TestALimitFromTimeoutsRecoversAndOneFromDropsStays(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var limit pieceLimit
		fail := func(bytes int, cause, err error) { // The piece fails with err, and its context ends with cause.
			ctx, cancel := context.WithCancelCause(t.Context())
			cancel(cause)
			_ = limit.learn(ctx, time.Now(), bytes, err)
		}
		timeOut := func(bytes int) { fail(bytes, context.DeadlineExceeded, net.ErrClosed) }
		send := func(pieces int, perByte time.Duration) { // Pieces of the largest allowed size arrive.
			for range pieces {
				bytes := limit.bytesMax()
				_ = limit.learn(t.Context(), time.Now().Add(-time.Duration(bytes)*perByte), bytes, nil)
			}
		}
		for _, step := range []struct {
			name string
			do   func()
			want int
		}{
			{"a small piece times out", func() { timeOut(1000) }, 0},
			{"a large piece is cancelled", func() { fail(1<<20, context.Canceled, net.ErrClosed) }, 0},
			{"a large piece times out", func() { timeOut(1 << 20) }, 16 << 10},
			{"a heartbeat arrives", func() { _ = limit.learn(t.Context(), time.Now(), 100, nil) }, 16 << 10},
			{"the link has 1 Mbit/s", func() { send(10, 8*time.Microsecond) }, 100_000},
			{"it has half of that", func() { send(1, 16*time.Microsecond) }, 50_000},
			{"it is fast again", func() { send(3, 0) }, 400_000},
			{"ten minutes pass", func() { time.Sleep(601 * time.Second) }, 0},
			{"a piece is dropped", func() { fail(1<<20, nil, io.EOF) }, 0},
			{"another is dropped", func() { fail(1<<20, nil, io.EOF) }, 512 << 10},
			{"a piece times out after that", func() { timeOut(512 << 10) }, 16 << 10},
			{"many pieces are fast", func() { send(100, 0) }, 512 << 10},
			{"an hour passes", func() { time.Sleep(time.Hour) }, 512 << 10},
		} {
			step.do()

			if got := limit.bytesMax(); got != step.want {
				t.Errorf("%s: the limit is %d bytes, want %d", step.name, got, step.want)
			}
		}
	})
}
