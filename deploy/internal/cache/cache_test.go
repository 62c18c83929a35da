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
	dir := t.TempDir()
	before := ""
	for _, step := range []struct {
		name, file, content string
		changes             bool
	}{
		{"the first file", "a", "1", true},
		{"the same content again", "a", "1", false},
		{"new content", "a", "2", true},
		{"a second, empty file", "b", "", true},
	} {
		if err := os.WriteFile(filepath.Join(dir, step.file), []byte(step.content), 0o600); err != nil {
			t.Fatal(err)
		}
		hash, err := Hash(dir)
		if err != nil || (hash != before) != step.changes {
			t.Errorf("%s: got the hash %s after %s and the error %v, want no error and changed = %t",
				step.name, hash, before, err, step.changes)
		}
		before = hash
	}
	if _, err := Hash(filepath.Join(dir, "absent")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("hashing a missing file: got %v, want %v", err, os.ErrNotExist)
	}
}
