package clitests

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

// Each backup has about a megabyte, and unpacks to more than the 256 MiB that the command may use.
func TestRestoreRefusesABackupThatUnpacksToMoreThanItsMemory(t *testing.T) {
	t.Parallel()
	for name, entries := range map[string]int{"one huge entry": 1, "large entries": 30, "small entries": 100_000} {
		t.Run(name, func(t *testing.T) {
			restore := newProcess(t, "restore", "-", "--data", t.TempDir())
			capMemory(t, restore)
			value := strings.Repeat("x", 300e6/entries)
			image := quorum.Image{State: map[string]string{}}
			for i := range entries {
				image.State[fmt.Sprint("module/", i)] = value
			}
			var backup, stderr bytes.Buffer
			testenv.NoError(t, quorum.WriteBackup(&backup, image))
			restore.Stdin = &backup
			restore.Stderr = &stderr

			err := restore.Run()

			const want = "the unpacked backup is too large"
			if restore.ProcessState.ExitCode() != 78 || !strings.Contains(stderr.String(), want) {
				t.Errorf("got %v and %.300q, want the exit code 78 and %q", err, stderr.String(), want)
			}
		})
	}
}

// The backup unpacks to 120 MB, so it fits into 256 MiB only if the garbage of writing it is collected in time.
func TestRestoreWritesABackupThatTakesMostOfItsMemory(t *testing.T) {
	t.Parallel()
	restore := newProcess(t, "restore", "-", "--data", t.TempDir())
	capMemory(t, restore)
	restore.Env = append(restore.Env, "GOMAXPROCS=2")
	image := quorum.Image{Record: quorum.Record{Last: quorum.Last{Term: 1, Number: 1}}, State: map[string]string{}}
	value := strings.Repeat("x", 64<<10)
	for i := range 120e6 / len(value) {
		image.State[fmt.Sprint("module/", i)] = value
	}
	var backup, stderr bytes.Buffer
	testenv.NoError(t, quorum.WriteBackup(&backup, image))
	restore.Stdin = &backup
	restore.Stderr = &stderr

	err := restore.Run()
	if err != nil {
		t.Errorf("got %v and %.300q, want the exit code 0", err, stderr.String())
	}
}
