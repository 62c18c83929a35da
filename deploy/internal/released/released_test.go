package released

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
)

func TestSourceIsTheWholeTreeOfTheRelease(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	Need(t)
	dir, err := Format1.Source()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(dir, "engine", "ticket.go")); err != nil {
		t.Error(err)
	}
}

func TestAMissingCommitSaysHowToFetchIt(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	if _, err := Release("1111111111111111111111111111111111111111").Program(); !errors.Is(err, ErrNoHistory) {
		t.Errorf("got %v", err)
	}
}

func TestOneCallerFillsTheCacheAndAFailureIsNotKept(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	t.Setenv("HOME", t.TempDir())
	if _, err := Format1.cached("x", func(string) error { return os.ErrInvalid }); !errors.Is(err, os.ErrInvalid) {
		t.Fatalf("got %v", err)
	}
	var fills atomic.Int32
	var callers sync.WaitGroup
	for range 8 {
		callers.Go(func() {
			if _, err := Format1.cached("x", func(string) error { fills.Add(1); return nil }); err != nil {
				t.Error(err)
			}
		})
	}
	callers.Wait()
	if fills.Load() != 1 {
		t.Errorf("filled %d times", fills.Load())
	}
}
