//go:build unix

package clitests

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// A server reads the files of its flags again when they change. If one is broken, the server goes on with the last good
// version, and reports the file in a metric and in permitd nodes.

// awaitUnusable waits until the gauge of each file has a value.
func awaitUnusable(t *testing.T, scrape func() string, value int, files ...string) {
	t.Helper()
	for _, file := range files {
		testenv.AwaitText(t, fmt.Sprintf("permitd_file_unusable{file=%q} %d\n", file, value), scrape)
	}
}

// awaitNotices waits until permitd nodes works, and has these warnings alone.
func awaitNotices(t *testing.T, want string, flags ...string) {
	t.Helper()
	done := func(r result) bool { return r.code == 0 && r.stderr == want }
	awaitResult(t, fmt.Sprintf("permitd nodes warns %q", want), done, append([]string{"nodes"}, flags...)...)
}

// bearer sends a token with each request.
type bearer struct {
	token string
	next  http.RoundTripper
}

func (b bearer) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("Authorization", "Bearer "+b.token)
	return b.next.RoundTrip(r)
}

// unusableFileNotice returns the line with which permitd nodes reports that a server cannot use the file of a flag.
func unusableFileNotice(server, flag string) string {
	return "permitd: " + server + " cannot use the file of " + flag +
		", and may not restart with it. Its log says why\n"
}

func TestEachBrokenFileOfAFollowerIsShownUntilItIsMended(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	redis := "redis://" + redistest.Start(t).Addr
	ca := newAuthority()
	caFile := testenv.TempFile(t, ca.pem)
	cert, key := ca.issue(t, t.TempDir(), time.Now().Add(24*time.Hour))
	entry := permitd(t, "", "token", "new", "anna", "--scopes", "read")
	words := strings.Fields(entry.stderr)
	token := words[len(words)-1]

	leader := serve(t, "--redis", redis)
	awaitExit(t, 0, "health", "--url", leader)
	declared := testenv.TempFile(t, "semaphores: {db: {limit: 1}}")
	tokens := testenv.TempFile(t, entry.out)
	follower := serve(t, "--redis", redis, "--declare", declared,
		"--tokens", tokens, "--tls-cert", cert, "--tls-key", key)
	https := clientTrusting(t, ca)
	https.Transport = bearer{token, https.Transport}
	scrape := func() string { return textAt(https, follower+"/metrics") }
	names := []string{"declare", "tls-cert", "tokens"}
	awaitUnusable(t, scrape, 0, names...)

	// All three files break. Both servers report that, and the follower's old certificate and token still work.
	before := map[string]string{}
	for _, path := range []string{declared, key, tokens} {
		before[path] = readFile(t, path)
		testenv.WriteFile(t, path, "not:\nwhat:\nit was: [")
	}
	var want strings.Builder
	for _, name := range names {
		want.WriteString(unusableFileNotice(follower, "--"+name))
	}
	awaitUnusable(t, scrape, 1, names...)
	awaitNotices(t, want.String(), "--url", leader)
	awaitNotices(t, want.String(), "--url", follower, "--ca", caFile, "--token", token)

	for path, content := range before {
		testenv.WriteFile(t, path, content)
	}
	awaitUnusable(t, scrape, 0, names...)
	awaitNotices(t, "", "--url", leader)
}

func TestAFileThatCannotBeImportedIsUnusableButNotOneWithALowerLimit(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	file := testenv.TempFile(t, "semaphores: {db: {limit: 5, policy: {name: missing}}}")
	url := serve(t, "--data", inMemory, "--declare", file)
	awaitNotices(t, unusableFileNotice("the server", "--declare"), "--url", url)
	mustRun(t, "create", "db", "10", "--url", url)
	testenv.WriteFile(t, file, "semaphores: {db: {limit: 5}}")
	awaitNotices(t, "", "--url", url)
}
