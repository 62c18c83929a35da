package operator

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/server/internal/api"
)

func TestServersImportInTurnsAndCountAsRunningWhileTheyReport(t *testing.T) {
	t.Parallel()
	var d declarers
	start := time.Now()
	for i, step := range []struct {
		second    time.Duration
		server    string
		importing bool
		want      api.DeclareAnswer
	}{
		{0, "a", true, api.DeclareAnswer{HasTurn: true}},
		{1, "b", true, api.DeclareAnswer{}},
		{2, "a", false, api.DeclareAnswer{}},
		{3, "b", true, api.DeclareAnswer{HasTurn: true}},
		// By now, each running server has reported. Then b dies during its turn.
		{8, "a", true, api.DeclareAnswer{Files: []string{"file of a", "file of b"}}},
		{12, "a", true, api.DeclareAnswer{HasTurn: true, Files: []string{"file of a"}}},
		// Another server has led meanwhile, so the list is incomplete again.
		{60, "b", true, api.DeclareAnswer{HasTurn: true}},
	} {
		report := api.DeclareReport{Server: step.server, File: "file of " + step.server, Importing: step.importing}
		if diff := cmp.Diff(step.want, d.note(start.Add(step.second*time.Second), &report)); diff != "" {
			t.Errorf("step %d (-want +got):\n%s", i, diff)
		}
	}
}
