package mutation

import (
	"errors"
	"regexp"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestATimeoutIsNeitherAKillNorASurvivor(t *testing.T) {
	testenv.Long(t)
	testenv.DependOn(t, "testdata")
	const dir = "./testdata/answer"
	// Only a run that is meant to end by its timeout has a short one.
	hangs := Suite{Dir: dir, Run: "Wait", Timeout: 100 * time.Millisecond}
	passes, fails := Suite{Dir: dir, Run: "Nothing"}, Suite{Dir: dir, Run: "Answer"}
	cases := []struct {
		name   string
		suites []Suite
		want   error
	}{
		{"a failure", []Suite{fails}, nil},
		{"no failure", []Suite{passes}, errSurvived},
		{"a timeout", []Suite{hangs, passes}, errTimeout},
		{"a failure after a timeout", []Suite{hangs, fails}, nil},
		{"a known hang, but a timeout without the mutant too", []Suite{hangs}, errTimeout},
	}
	mutants := NewSet(t)
	mutants.Hangs = regexp.MustCompile("known hang")
	for _, c := range cases {
		const wrong = "if MUTANT { return 0 }; return 42"
		mutants.Add(Mutant{Name: c.name, File: dir + "/answer.go", Old: "return 42", New: wrong, Suites: c.suites})
	}

	for number, c := range cases {
		if _, err := mutants.kill(number); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}
	}
}
