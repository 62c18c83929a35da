// Package cache keeps what tests and benchmarks have built, for other packages and for later runs. It is in
// permitd-releases under [os.UserCacheDir], which may be deleted between runs.
package cache

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// Dir returns a directory of the cache, and calls fill to create its content if it is missing. The name must change
// with all that the content depends on. Any number of goroutines and processes may ask at once: one does the work, and
// the others wait for it.
//
// The directory gets its name only after fill has succeeded, so a killed process leaves nothing that a later one would
// trust.
func Dir(name string, fill func(dir string) error) (string, error) {
	root, err := os.UserCacheDir()
	if err != nil {
		root = os.TempDir()
	}
	dir := filepath.Join(root, "permitd-releases", name)
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return "", err
	}
	lock, err := os.Create(dir + ".lock")
	if err != nil {
		return "", err
	}
	defer func() { _ = lock.Close() }() // also unlocks
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return "", fmt.Errorf("locking %s: %w", lock.Name(), err)
	}
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	partial := dir + ".partial"
	if err := errors.Join(os.RemoveAll(partial), os.Mkdir(partial, 0o755)); err != nil {
		return "", err
	}
	if err := fill(partial); err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return dir, os.Rename(partial, dir)
}

// Hash returns a part of a name for [Dir] that changes with the names and contents of these files, and of all files in
// these directories.
func Hash(paths ...string) (string, error) {
	sum := sha256.New()
	add := func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		sum.Write(fmt.Appendf(nil, "%q %x\n", path, sha256.Sum256(content)))
		return err
	}
	for _, path := range paths {
		if err := filepath.WalkDir(path, add); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("%.8x", sum.Sum(nil)), nil
}
