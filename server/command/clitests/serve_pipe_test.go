//go:build unix

package clitests

import (
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// The tokens file is a named pipe, so each read blocks until the test writes to it. Meanwhile the server must still
// load a renewed certificate, and stop at SIGTERM.
func TestAFileThatBlocksHoldsUpNeitherOtherFilesNorTheShutdown(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	dir := t.TempDir()
	pipe := dir + "/tokens"
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	cert, key := newAuthority().issue(t, dir, time.Now().Add(24*time.Hour))
	address := testenv.Address(t)
	_, output := newPipe(t)
	server := startWithOutput(t, output, "serve", "--listen", address, "--data", inMemory,
		"--tokens", pipe, "--tls-cert", cert, "--tls-key", key)
	admit := func(token string) {
		_ = os.WriteFile(pipe, fmt.Appendf(nil, "- {name: ops, sha256: %s, scopes: [read]}", sha256Hex(token)), 0o600)
	}
	go admit("first")
	// Any answer shows that the server has read its files.
	testenv.AwaitText(t, "certificate", func() string { return textAt(testenv.HTTP, "https://"+address) })

	// ls trusts only the new CA, so it succeeds once the server has the new certificate and the token.
	renewed := newAuthority()
	renewed.issue(t, dir, time.Now().Add(24*time.Hour))
	ls := []string{
		"ls", "--url", "https://" + address, "--ca", testenv.WriteFile(t, dir+"/ca", renewed.pem), "--token-file",
	}
	awaitExit(t, 0, append(ls, testenv.WriteFile(t, dir+"/token", "first"))...)
	go admit("second")
	awaitExit(t, 0, append(ls, testenv.WriteFile(t, dir+"/token", "second"))...)

	// Once a writer can open the pipe, the server waits for its text.
	silent := testenv.Await(t, "the server reads the pipe again", func() (*os.File, bool) {
		file, err := os.OpenFile(pipe, os.O_WRONLY|syscall.O_NONBLOCK, 0)
		return file, err == nil
	})
	defer func() { _ = silent.Close() }()
	terminate(t, server)
}
