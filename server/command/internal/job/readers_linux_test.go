package job

import (
	"os"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// An older process that has only inherited the read end of tee's pipe is no earlier stage, so tee stays a reader.
func TestOnlyAProcessWithTheWriteEndWritesToAPipe(t *testing.T) {
	t.Parallel()
	reader, writer, err := os.Pipe()
	testenv.NoError(t, err)
	defer func() { _ = reader.Close() }()
	pipe, err := reader.Stat()
	testenv.NoError(t, err)

	if !writesTo(os.Getpid(), pipe) {
		t.Error("with both ends open: got no writer, want one")
	}
	testenv.NoError(t, writer.Close())
	if writesTo(os.Getpid(), pipe) {
		t.Error("with only the read end open: got a writer, want none")
	}
}
