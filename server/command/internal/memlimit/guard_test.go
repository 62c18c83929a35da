package memlimit

import (
	"runtime"
	"testing"
)

func TestAGuardCountsWhatIsLiveAndNotGarbage(t *testing.T) {
	guard := NewGuard(64 << 20)
	held := make([]byte, 40<<20)
	if guard.Check(40<<20) == nil {
		t.Error("got room for twice 40 MiB in 64 MiB, want an error")
	}
	runtime.KeepAlive(held)
	if err := guard.Check(40 << 20); err != nil {
		t.Errorf("got %v, want room once the first 40 MiB are garbage", err)
	}
}

func TestAGuardAllowsOnlyASmallTaskInAFullProcess(t *testing.T) {
	held := make([]byte, 50<<20)
	guard := NewGuard(40 << 20)
	if small, large := guard.Check(1<<20), guard.Check(10<<20); small != nil || large == nil {
		t.Errorf("got %v for 1 MiB and %v for 10 MiB, want only the second to fail", small, large)
	}
	runtime.KeepAlive(held)
}
