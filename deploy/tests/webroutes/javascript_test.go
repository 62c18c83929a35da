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
	for _, file := range []string{"limiter.test.mjs", "admission.test.mjs", "exchange.test.mjs", "respond.test.mjs"} {
		t.Run(file, func(t *testing.T) {
			t.Parallel()
			server := launch.NewServer(t)
			server.Start(permitdProgram, "serve", "--data", ":memory:")
			server.AwaitReady()

			cmd := testenv.Command("node", "--test-reporter=spec", "testdata/"+file)
			cmd.Env = append(os.Environ(), "PERMITD_URL="+server.URL, "DEAD_URL=http://"+testenv.Address(t))
			if output, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%v: %v\n%s", cmd, err, output)
			}
		})
	}
}
