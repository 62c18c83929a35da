package conformance

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// unawaitedPairs has programs that take the only permit of gpu twice, wait for neither release, and exit. The acquires
// do not wait in the queue, so the second fails if it overtakes the first release. The TTL is an hour.
var unawaitedPairs = map[string]func(t *testing.T, url string){
	"Go": func(t *testing.T, url string) {
		c := must(client.New(client.Config{URL: url}))
		defer c.Close()
		for range 2 {
			lease, err := c.Acquire(t.Context(), "gpu", client.Request{Limit: 1, Wait: client.NoWait, TTL: time.Hour})
			testenv.NoError(t, err)
			testenv.NoError(t, lease.ReleaseAsync())
		}
	},
	"Java": func(t *testing.T, url string) {
		options := jvmOptions(needJava(t))
		runAgainst(javaBinary(), append(options, "UnawaitedPairs")...)(t, url)
	},
	"JavaScript":                   runAgainst(node, "testdata/unawaited/pairs.js"),
	"Python":                       runAgainst(python, "testdata/unawaited/pairs.py", "blocking"),
	"Python with asyncio":          runAgainst(python, "testdata/unawaited/pairs.py", "asyncio"),
	"Python from another thread":   runAgainst(python, "testdata/unawaited/pairs.py", "thread"),
	"Python under multiprocessing": runAgainst(python, "testdata/unawaited/pairs.py", "child"),
}

// runAgainst returns a function that runs a program against the server at a URL.
func runAgainst(name string, args ...string) func(t *testing.T, url string) {
	return func(t *testing.T, url string) { t.Log(succeeds(t, "", []string{"PERMITD_URL=" + url}, name, args...)) }
}

func TestAReleaseThatIsNotAwaitedSurvivesTheExit(t *testing.T) {
	t.Parallel()
	for language, run := range unawaitedPairs {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			s := start(t, "--data", ":memory:")

			run(t, s.url)

			s.await("gpu", 0, 0)
		})
	}
}

// The server answers the first release only when the second acquire has come. So a client that waits for that answer
// fails, or repeats its release.
func TestAReleaseThatIsNotAwaitedDelaysNoAcquire(t *testing.T) {
	t.Parallel()
	for language, run := range unawaitedPairs {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			var mu sync.Mutex
			var got []any
			url := scriptedServer(t, func(p *peer) {
				var firstRelease message
				p.hasLeader = true
				p.welcome()
				p.serve(func(m message) {
					mu.Lock()
					defer mu.Unlock()
					got = append(got, m["type"])
					switch {
					case m["type"] == "acquire":
						if firstRelease != nil {
							p.send(message{"type": "released", "ref": firstRelease["ref"]})
						}
						p.send(validGrant(m))
					case firstRelease == nil:
						firstRelease = m
					default:
						p.send(message{"type": "released", "ref": m["ref"]})
					}
				})
			})

			run(t, url)

			want := []any{"acquire", "release", "acquire", "release"}
			testenv.AwaitEqual(t, "the difference in the messages (-want +got)", "", func() string {
				mu.Lock()
				defer mu.Unlock()
				return cmp.Diff(want, got)
			})
		})
	}
}

// The server hangs up at the last release, so the program must stay until it has sent that release again. Python's
// blocking client stays for only a second, which a busy machine could use up.
func TestAReleaseThatIsNotAwaitedIsRepeatedBeforeTheExit(t *testing.T) {
	t.Parallel()
	for _, language := range []string{"Go", "Java", "JavaScript", "Python with asyncio"} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			const lastRelease = 2
			var releases atomic.Int64
			url := scriptedServer(t, func(p *peer) {
				p.hasLeader = true
				p.welcome()
				p.serve(func(m message) {
					if m["type"] == "acquire" {
						p.send(validGrant(m))
					} else if releases.Add(1) == lastRelease {
						_ = p.ws.Close()
					} else {
						p.send(message{"type": "released", "ref": m["ref"]})
					}
				})
			})

			unawaitedPairs[language](t, url)

			if got := releases.Load(); got <= lastRelease {
				t.Errorf("got %d releases before the exit, want the last of %d to be repeated", got, lastRelease)
			}
		})
	}
}
