package clitests

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// On a store that was never used, an invalid file of --declare stops the server, and callers wait for the import of a
// valid one. On a used store, an invalid file must not cause an outage.

const invalidLimits = "semaphores: {db: {limit: 2, ttl: 2h, ttl_max: 1h}}"

// expectFailedStart checks that a server with this text as its file of --declare exits with 78, and says want.
func expectFailedStart(t *testing.T, file, want string, store ...string) {
	t.Helper()
	args := append([]string{"serve", "--listen", "127.0.0.1:0", "--declare", testenv.TempFile(t, file)}, store...)
	permitd(t, "", args...).expectStderr(t, file, cli.ExitConfiguration, want)
}

func TestAFirstStartFailsWithAFileThatIsInvalidByItself(t *testing.T) {
	t.Parallel()
	for file, want := range map[string]string{
		"semaphores: {db: {budgets: {t: {quota: 5, per: daily}}}}":                    "must be hour, day or month",
		"templates: {db/*: {budgets: {t: {quota: 5, per: day, zone: Europe/Rom}}}}":   "Europe/Rom",
		`semaphores: {"a\tb": {limit: 1}}`:                                            "control character",
		"semaphores: {db: {limit: 1, policy: {name: 'builtin:size', config: bytes}}}": "does not accept it",
		"semaphores: {db: {limit: 1, policy: {name: 'builtin:hour'}}}":                "builtin:hours, builtin:shares",
		"policies: {gold: {module: !!binary AAAA}}":                                   "line 1: gold: ",
	} {
		expectFailedStart(t, file, want, "--data", inMemory)
	}
}

func TestAnInvalidFileStopsEveryStartUntilTheStoreWasUsed(t *testing.T) {
	t.Parallel()
	for name, flagsOfStore := range map[string]func(*testing.T) []string{
		"embedded": func(t *testing.T) []string { return []string{"--data", t.TempDir()} },
		"Redis":    func(t *testing.T) []string { return []string{"--redis", redistest.Start(t).Addr} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testenv.Long(t)
			store := flagsOfStore(t)
			for range 2 {
				expectFailedStart(t, invalidLimits, "--declare: line 1: db: ", store...)
			}

			file := testenv.TempFile(t, "semaphores: {db: {limit: 2}}")
			server, url := startServer(t, append(store, "--declare", file)...)
			awaitExit(t, 0, "acquire", "db", "--wait", "0", "--url", url)
			_ = server.Process.Kill()
			_ = server.Wait()

			url = serve(t, append(store, "--declare", testenv.TempFile(t, invalidLimits))...)
			awaitExit(t, 0, "get", "db", "--url", url)
		})
	}
}

func TestAnInvalidFileStopsNoServerAfterALossOfData(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	node := redistest.Start(t)
	leader, url := startServer(t, "--redis", node.Addr)
	awaitExit(t, 0, "create", "db", "1", "--url", url)
	url = serve(t, "--redis", node.Addr, "--declare", testenv.TempFile(t, invalidLimits))
	awaitExit(t, 0, "get", "db", "--url", url)

	_ = leader.Process.Kill()
	_ = leader.Wait()
	node.Do("FLUSHALL")

	recovered := func(r result) bool { return strings.Contains(r.out, "leader_elected") }
	awaitResult(t, "the other server leads", recovered, "events", "--url", url)
}

// startWithLongImport starts a new server whose file limits z to 2, after many other definitions. It returns as soon as
// the server answers.
func startWithLongImport(t *testing.T) (url string) {
	t.Helper()
	var file strings.Builder
	file.WriteString("semaphores:\n  z: {limit: 2}\n")
	for i := range 50 {
		fmt.Fprintf(&file, "  s%d: {limit: 1}\n", i)
	}
	address := testenv.Address(t)
	server := newProcess(t, "serve", "--listen", address, "--data", inMemory,
		"--declare", testenv.TempFile(t, file.String()))
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	awaitExit(t, 0, "nodes", "--url", address)
	return "http://" + address
}

func TestEarlyCallersOfAFirstStartFindWhatTheFileDeclares(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]func(t *testing.T, url string) result{
		"an acquire": func(t *testing.T, url string) result {
			return permitd(t, "", "acquire", "z=2", "--wait", "0", "--url", url)
		},
		"a read after the health check": func(t *testing.T, url string) result {
			awaitExit(t, 0, "health", "--url", url)
			return permitd(t, "", "get", "z", "--url", url)
		},
	} {
		t.Run(name, func(t *testing.T) {
			began := time.Now()

			got := call(t, startWithLongImport(t))

			// On an overloaded machine, the server rightly stops waiting for its import.
			if got.code != 0 && time.Since(began) < 10*time.Second {
				t.Errorf("got %+v, want exit code 0, or a delay of 10 s", got)
			}
		})
	}
}
