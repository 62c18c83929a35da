// Command replay runs one seed of a concurrent simulation so that the run can be repeated exactly. `make replay` calls
// it in the repository's root.
//
// A seed fixes a simulation's faults, but not the order of its goroutines. So this command compiles the tests for
// WebAssembly, where Go has one thread and gets its clock and its random numbers from the host. The order of
// goroutines, timers, map entries and select cases then depends only on the seed of those numbers, the schedule.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
)

// simulation is one seed of one test.
type simulation struct {
	pkg, test, seed string
}

const usage = `usage: make replay PACKAGE=./engine/quorum TEST=TestSimulation SEED=7 [SCHEDULES=100 | SCHEDULE=3]
SCHEDULES is how many schedules to try, and SCHEDULE repeats one. Schedules count from 1.`

func main() {
	log.SetFlags(0)
	var sim simulation
	flag.StringVar(&sim.pkg, "package", "", "the package of the simulation")
	flag.StringVar(&sim.test, "test", "", "the name of the simulation")
	flag.StringVar(&sim.seed, "seed", "", "the seed of the simulation")
	schedules := flag.Uint64("schedules", 100, "how many schedules to try, from 1 on")
	schedule := flag.Uint64("schedule", 0, "the only schedule to run; 0 tries several")
	flag.Usage = func() { log.Print(usage) }
	flag.Parse()
	if err := sim.check(); err != nil {
		log.Fatalf("%v\n%s", err, usage)
	}
	if *schedules == 0 {
		log.Fatal("SCHEDULES must be at least 1")
	}

	ctx := context.Background()
	log.Printf("Compiling the tests of %s for WebAssembly. After a change, that takes a minute or two.", sim.pkg)
	tests, err := compile(ctx, sim.pkg)
	if err != nil {
		log.Fatal(err)
	}
	run := func(schedule uint64, output io.Writer) error { return tests.run(ctx, sim.args(), schedule, output) }
	if *schedule != 0 {
		err = sim.try(run, *schedule, os.Stdout)
	} else {
		err = sim.search(run, *schedules, os.Stdout)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// check returns an error that names the wrong variable of `make replay`.
func (sim simulation) check() error {
	if sim.pkg != "./engine" && sim.pkg != "./engine/quorum" {
		return fmt.Errorf("PACKAGE is %q, but must be ./engine or ./engine/quorum", sim.pkg)
	}
	// With another seed, the name of a subtest would match nothing, and its parent would pass.
	if sim.test == "" || strings.Contains(sim.test, "/") {
		return fmt.Errorf("TEST is %q, but must be the name of a test without its subtest", sim.test)
	}
	if _, err := strconv.ParseUint(sim.seed, 10, 64); err != nil {
		return fmt.Errorf("SEED is %q, but must be the number after seed= in the failure", sim.seed)
	}
	return nil
}

// args returns the arguments of the test binary. They are the same in a search and in a repetition, because any
// difference could change the course of the run.
func (sim simulation) args() []string {
	return []string{"-test.v", "-test.run=^" + sim.test + "$", "-sim.seeds=1", "-sim.seed=" + sim.seed}
}

// runner runs the simulation with a schedule. It returns errFailed if the simulation fails.
type runner func(schedule uint64, output io.Writer) error

// search tries the schedules from 1 to count. It stops at the first that fails, and writes only that one's output.
func (sim simulation) search(run runner, count uint64, output io.Writer) error {
	for schedule := uint64(1); schedule <= count; schedule++ {
		var trace bytes.Buffer
		if err := sim.try(run, schedule, &trace); err != nil {
			_, writeErr := trace.WriteTo(output)
			return errors.Join(err, writeErr)
		}
	}
	log.Printf("None of %d schedules failed. SCHEDULES=%d tries more.", count, 10*count)
	return nil
}

// try runs one schedule. If the simulation fails, the error has the command that repeats the run.
func (sim simulation) try(run runner, schedule uint64, output io.Writer) error {
	var trace bytes.Buffer
	switch err := run(schedule, io.MultiWriter(output, &trace)); {
	case errors.Is(err, errFailed):
		command := fmt.Sprintf("make replay PACKAGE=%s TEST=%s SEED=%s SCHEDULE=%d", sim.pkg, sim.test, sim.seed, schedule)
		return fmt.Errorf("%w with schedule %d. This repeats the run:\n%s", err, schedule, command)
	case err != nil:
		return fmt.Errorf("schedule %d: %w", schedule, err)
	case !bytes.Contains(trace.Bytes(), []byte("--- PASS")):
		return fmt.Errorf("%s has no test %s that can be replayed", sim.pkg, sim.test)
	}
	log.Printf("Schedule %d passed.", schedule)
	return nil
}
