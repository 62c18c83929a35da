package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

var seedSeven = simulation{pkg: "./engine", test: "TestSimulation", seed: "7"}

func TestASearchShowsOnlyTheFirstFailureAndHowToRepeatIt(t *testing.T) {
	failsFromThree := func(schedule uint64, output io.Writer) error {
		if schedule < 3 {
			fmt.Fprint(output, "--- PASS")
			return nil
		}
		fmt.Fprint(output, "trace of ", schedule)
		return errFailed
	}
	var output strings.Builder

	err := seedSeven.search(failsFromThree, 10, &output)

	const command = "\nmake replay PACKAGE=./engine TEST=TestSimulation SEED=7 SCHEDULE=3"
	if err == nil || !strings.HasSuffix(err.Error(), command) {
		t.Errorf("got the error %v, want one that ends in %q", err, command)
	}
	if got, want := output.String(), "trace of 3"; got != want {
		t.Errorf("got the output %q, want %q", got, want)
	}
}

func TestAMisspelledSimulationDoesNotPass(t *testing.T) {
	runsNothing := func(_ uint64, output io.Writer) error {
		fmt.Fprint(output, "testing: warning: no tests to run\nPASS\n")
		return nil
	}

	err := seedSeven.search(runsNothing, 10, io.Discard)

	if want := "./engine has no test TestSimulation"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got the error %v, want %q", err, want)
	}
}

func TestAWrongVariableIsNamed(t *testing.T) {
	testenv.NoError(t, seedSeven.check())
	for want, sim := range map[string]simulation{
		`PACKAGE is "engine"`:             {pkg: "engine", test: "TestSimulation", seed: "7"},
		`TEST is "TestSimulation/seed=4"`: {pkg: "./engine", test: "TestSimulation/seed=4", seed: "7"},
		`SEED is ""`:                      {pkg: "./engine", test: "TestSimulation"},
	} {
		if err := sim.check(); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got the error %v, want %s", err, want)
		}
	}
}

func TestTheCacheKeepsItsNewestBinaries(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "wazero")
	testenv.NoError(t, os.Mkdir(dir, 0o700))
	var oldestFirst []string
	for i := range cachedBinariesMax + 2 {
		file := testenv.WriteFile(t, filepath.Join(dir, fmt.Sprint(i)), "code")
		testenv.NoError(t, os.Chtimes(file, time.Time{}, time.Unix(int64(1+i), 0)))
		oldestFirst = append(oldestFirst, file)
	}

	prune(filepath.Dir(dir))

	got, _ := filepath.Glob(filepath.Join(dir, "*")) // The pattern is valid.
	if want := oldestFirst[2:]; !slices.Equal(got, want) {
		t.Errorf("got the files %q, want %q", got, want)
	}
}
