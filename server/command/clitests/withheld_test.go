package clitests

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// A lease in a backup may have ended since. So during the recovery pause after a restore, a repeated acquire with its
// key is refused until the holder has renewed it. A machine that holds a FleetLock reboot slot can still go on.
func TestAfterARestoreAKeyGetsItsLeaseOnlyOnceThatIsRenewedAndFleetLockGoesOn(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", t.TempDir())
	fleetLock := func(action string) {
		t.Helper()
		body := strings.NewReader(`{"client_params":{"id":"machine","group":"default"}}`)
		request, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, url+"/fleetlock/v1/"+action, body)
		request.Header.Set("fleet-lock-protocol", "true")
		response, err := testenv.HTTP.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = response.Body.Close() }()
		if response.StatusCode != http.StatusOK {
			t.Errorf("%s: got %s, want 200", action, response.Status)
		}
	}
	acquire := func() []string {
		return []string{"acquire", "db", "--limit", "1", "--ttl", "1h", "--key", "job", "--wait", "1ms", "--url", url}
	}
	lease := strings.TrimSpace(mustRun(t, acquire()...))
	fleetLock("pre-reboot")
	backup := filepath.Join(t.TempDir(), "backup")
	restored := t.TempDir()
	mustRun(t, "backup", backup, "--url", url)
	mustRun(t, "restore", backup, "--data", restored)

	url = serve(t, "--data", restored)
	permitd(t, "", acquire()...).expectStderr(t, "a repeated acquire", cli.ExitNoPermit,
		"nothing is granted for another")
	mustRun(t, "renew", lease, "--url", url)
	expectContains(t, "a repeated acquire after a renewal", mustRun(t, acquire()...), lease)
	fleetLock("pre-reboot")
	fleetLock("steady-state")
}
