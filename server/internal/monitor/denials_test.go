package monitor

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// The alert fires if, within ten minutes, three requests were denied and none passed. A request that only found no
// room has passed.
func TestASemaphoreDeniesEverybodyByTheConditionOfTheAlert(t *testing.T) {
	t.Parallel()
	const denied = "denied_by_policy"
	for name, test := range map[string]struct {
		steps []string // A step is the outcome of a request, or a time that passes.
		want  bool
	}{
		"two denials":            {[]string{denied, denied}, false},
		"three denials":          {[]string{denied, denied, denied}, true},
		"other kinds of denial":  {[]string{"policy_failed", "weight_exceeds_limit", "cost_exceeds_burst"}, true},
		"recent denials":         {[]string{denied, denied, denied, "9m"}, true},
		"old denials":            {[]string{denied, denied, denied, "10m"}, false},
		"spread over 9 minutes":  {[]string{denied, "6m", denied, "3m", denied}, true},
		"spread over 12 minutes": {[]string{denied, "6m", denied, "6m", denied}, false},
		"a recent grant":         {[]string{"granted", "9m", denied, denied, denied}, false},
		"an old grant":           {[]string{"granted", "9m", denied, denied, denied, "1m"}, true},
		"a later grant":          {[]string{denied, denied, denied, "1m", "granted"}, false},
		"a full semaphore":       {[]string{denied, denied, denied, "no_permit"}, false},
		"a full queue":           {[]string{denied, denied, denied, "too_many_waiters"}, false},
		"a cancelled request":    {[]string{denied, denied, denied, "cancelled"}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := New(Config{LeaseLog: &LeaseLog{}})
			var d Denials
			for _, step := range test.steps {
				if pause, err := time.ParseDuration(step); err == nil {
					d.Sample(m)
					time.Sleep(pause)
				} else if step == "granted" {
					m.Granted(subject("db", semaphore.NameLasting), 0)
				} else {
					m.Refused(subject("db", semaphore.NameLasting), step)
				}
			}
			d.Sample(m)
			if got := d.DeniesEverybody("db"); got != test.want {
				t.Errorf("%s: DeniesEverybody is %v, want %v", name, got, test.want)
			}
		})
	}
}
