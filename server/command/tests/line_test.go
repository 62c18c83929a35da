package tests

import (
	"strings"
	"testing"
)

func TestTheLineShowsSharesAndCosts(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	ok(t, "create", "llm", "1", "--share-by", "tenant", "--budget", "tokens=100/1m", "--url", url)
	lease := strings.TrimSpace(ok(t, "acquire", "llm", "--ttl", "1h", "--url", url))
	done := make(chan result)
	go func() {
		done <- permitd(t, "", "acquire", "llm", "--attr", "tenant=acme", "--cost", "tokens=7", "--wait", "5m", "--url", url)
	}()
	awaitOutput(t, "\twaits\tacme\ttokens=7\tllm\t", "line", "llm", "--url", url)
	ok(t, "release", lease, "--url", url)
	(<-done).expectCode(t, "the waiter", 0)
}
