package cache

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
)

func TestOneCallerFillsTheCacheAndAFailureIsNotKept(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	t.Setenv("HOME", t.TempDir())
	if _, err := Dir("x", func(string) error { return os.ErrInvalid }); !errors.Is(err, os.ErrInvalid) {
		t.Fatalf("got %v, want the error of fill, %v", err, os.ErrInvalid)
	}
	var fills atomic.Int32
	var callers sync.WaitGroup
	for range 8 {
		callers.Go(func() {
			if _, err := Dir("x", func(string) error { fills.Add(1); return nil }); err != nil {
				t.Error(err)
			}
		})
	}
	callers.Wait()
	if fills.Load() != 1 {
		t.Errorf("the directory was filled %d times, want once", fills.Load())
	}
}

func TestTheHashChangesOnlyWithTheFiles(t *testing.T) {
	dir, before := t.TempDir(), ""
	for _, step := range []struct {
		file, content string
		changes       bool
	}{{"a", "1", true}, {"a", "1", false}, {"a", "2", true}, {"b", "", true}} {
		if err := os.WriteFile(filepath.Join(dir, step.file), []byte(step.content), 0o600); err != nil {
			t.Fatal(err)
		}
		hash, err := Hash(dir)
		if err != nil || (hash != before) != step.changes {
			t.Errorf("%+v: got the hash %s after %s and the error %v, want no error and changed = %t",
				step, hash, before, err, step.changes)
		}
		before = hash
	}
	if _, err := Hash(filepath.Join(dir, "absent")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("hashing a missing file: got %v, want %v", err, os.ErrNotExist)
	}
}
