package monitor

import (
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestASemaphoreDeniesEverybodyByTheConditionOfTheAlert(t *testing.T) {
	t.Parallel()
	const denied = "denied_by_policy "
	for script, want := range map[string]bool{
		denied + denied:          false,
		denied + denied + denied: true,
		"policy_failed weight_exceeds_limit cost_exceeds_burst": true,
		denied + denied + denied + "9m":                         true,
		denied + denied + denied + "10m":                        false,
		denied + "6m " + denied + "3m " + denied:                true,
		denied + "6m " + denied + "6m " + denied:                false,
		"granted 9m " + denied + denied + denied:                false,
		"granted 9m " + denied + denied + denied + "1m":         true,
		denied + denied + denied + "1m granted":                 false,
		denied + denied + denied + "no_permit":                  false,
		denied + denied + denied + "too_many_waiters":           false,
		denied + denied + denied + "cancelled":                  true,
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			m := meter{Monitor: New(Config{LeaseLog: &LeaseLog{}})}
			var d Denials
			for step := range strings.FieldsSeq(script) {
				if pause, err := time.ParseDuration(step); err == nil {
					d.Sample(m.Monitor)
					time.Sleep(pause)
				} else if step == "granted" {
					m.Granted("db", 0)
				} else {
					m.Refused("db", step)
				}
			}
			d.Sample(m.Monitor)
			if got := d.DeniesEverybody("db"); got != want {
				t.Errorf("after %q: got %v, want %v", script, got, want)
			}
		})
	}
}
