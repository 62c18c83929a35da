package testenv

// Go reuses the result of a package's tests until their binary changes, or a file or a variable that they have read.
// It does not see what their subprocesses read. This file makes up for that.

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// ignoredFolders have no source. They are git's, or have what tools have installed or built.
var ignoredFolders = []string{".git", ".run", ".venv", "dist", "node_modules", "permitd-data", "target"}

// DependOn makes Go run the package's tests again after a change to the file at path, or to any file below it. It is
// for a file that only a subprocess reads, such as a script or the source that `go build` compiles. A test that has
// passed [Extended] need not call it.
func DependOn(t testing.TB, path string) {
	t.Helper()
	NoError(t, listFolders(path))
}

// listFolders lists each folder below root. For a folder that a test has listed, Go remembers the size and the time of
// each file.
func listFolders(root string) error {
	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case path == root:
			return err
		case entry.IsDir() && slices.Contains(ignoredFolders, entry.Name()):
			return fs.SkipDir
		}
		return nil // A subprocess cannot read a folder either if it is gone or forbidden.
	})
}

// packageDir is the folder of the package under test, in which `go test` starts the tests.
var packageDir, _ = os.Getwd()

// dependOnCheckout is [DependOn] for the whole checkout. It does nothing in the tests of other modules.
var dependOnCheckout = sync.OnceValue(func() error {
	if !startedByGoTest() {
		return nil
	}
	depth := strings.Count(strings.TrimPrefix(testedPackage(), module), "/")
	return listFolders(filepath.Join(packageDir, strings.Repeat("../", depth)))
})
