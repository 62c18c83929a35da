package testenv

import (
	"os"
	"path/filepath"
	"testing"
)

// NoError ends the test as failed unless err is nil. It must be called from the test's goroutine.
func NoError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// WriteFile writes a file that only its owner can read, and returns path. An error ends the test.
func WriteFile[T string | []byte](t testing.TB, path string, content T) string {
	t.Helper()
	NoError(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// TempFile writes a file named "file" into a new folder, which is removed after the test. It returns the file's path.
func TempFile[T string | []byte](t testing.TB, content T) string {
	t.Helper()
	return WriteFile(t, filepath.Join(t.TempDir(), "file"), content)
}
