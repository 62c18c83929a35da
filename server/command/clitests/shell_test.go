package clitests

import (
	"io"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// shell runs command lines against a server of its own, and checks their output. An expected text that begins with an
// exclamation mark, such as "!warning", must not be printed.
type shell struct {
	*testing.T
	url string
}

// newShell marks the test as parallel, and starts a server.
func newShell(t *testing.T) shell {
	t.Parallel()
	return shell{T: t, url: serve(t, "--data", inMemory)}
}

// expectOutput runs a command line, which must succeed and print each text.
func (s shell) expectOutput(command string, texts ...string) {
	s.Helper()
	s.expectExit(0, "", command, texts...)
}

// expectExit runs a command line with in as its input. It must exit with the code and print each text.
func (s shell) expectExit(code int, in, command string, texts ...string) {
	s.Helper()
	r := permitd(s.T, in, append(strings.Fields(command), "--url", s.url)...)
	s.checkOutput(command, r.out+r.stderr, texts)
	if r.code != code {
		s.Fatalf("permitd %s: %+v, want the exit code %d", command, r, code)
	}
}

func (s shell) checkOutput(command, got string, texts []string) {
	s.Helper()
	for _, text := range texts {
		if unwanted, ok := strings.CutPrefix(text, "!"); ok {
			expectAbsent(s.T, "permitd "+command, got, unwanted)
		} else {
			expectContains(s.T, "permitd "+command, got, text)
		}
	}
}

// metrics returns the server's /metrics.
func (s shell) metrics() string {
	response, err := testenv.HTTP.Get(s.url + "/metrics")
	if err != nil {
		s.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()
	text, _ := io.ReadAll(response.Body) // a part would lack what the test looks for
	return string(text)
}
