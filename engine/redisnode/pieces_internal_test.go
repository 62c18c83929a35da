package redisnode

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestDropsThatAreFarApartSetNoLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var limit pieceLimit

		for range 3 {
			_ = limit.lowerIfDropped(io.EOF, 1<<20)
			time.Sleep(time.Hour)
		}

		if got := limit.load(); got != 0 {
			t.Errorf("after three drops in three hours, the limit is %d bytes, want none", got)
		}
	})
}
