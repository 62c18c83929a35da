package webroutes

import (
	"os"
	"testing"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/engine/testenv"
)

func TestTheJavaScriptLimiterFitsNode(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "node")
	for _, name := range []string{"limiter", "admission", "exchange", "respond", "loop"} {
		file := name + ".test.mjs"
		t.Run(file, func(t *testing.T) {
			t.Parallel()
			server := launch.NewServer(t)
			server.Start(permitdProgram, "serve", "--data", ":memory:")
			server.AwaitReady()

			// Some tests count what a garbage collection leaves. While V8 optimizes a closure in the background, it keeps
			// that closure's variables alive.
			cmd := testenv.Command("node", "--expose-gc", "--no-concurrent-recompilation", "--test-reporter=spec",
				"testdata/"+file)
			cmd.Env = append(os.Environ(), "PERMITD_URL="+server.URL, "DEAD_URL=http://"+testenv.Address(t))
			if output, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%v: %v\n%s", cmd, err, output)
			}
		})
	}
}
