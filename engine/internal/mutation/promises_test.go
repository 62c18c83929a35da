//go:build mutate

package mutation

import "path/filepath"

// addPromiseMutants adds bugs that end a lease before its holder stops. The simulation alone must find the first four.
func addPromiseMutants(mutants *Set) {
	const root = "../../.."
	simulation := Suite{Dir: clientDir, Run: "SimulationOfPromises", Seeds: 120, Failure: "has two holders"}
	scenarios := Suite{Dir: clientDir, Run: "FleetLock|RebootLock"}
	clock := Suite{Dir: filepath.Join(root, "engine"), Run: "Clock|AFormerLeadersAnswer"}
	scripts := Suite{Dir: filepath.Join(root, "engine/semaphore"), Run: "Scripts/late_disconnects"}
	for _, bug := range []struct {
		name, file, right, wrong string
		suite                    Suite
	}{
		{
			"a recovery pause checks no lease", "engine/clients.go",
			"c.checkLeases()", "if !MUTANT { c.checkLeases() }", simulation,
		},
		{
			"a grace cuts a renewal short", "engine/semaphore/state_lease.go",
			"r.promisedEnd = r.lease.End", "if !MUTANT { r.promisedEnd = r.lease.End }", simulation,
		},
		{
			"a late cancel undoes a reboot lock", "engine/semaphore/state_lease.go",
			"if r.lease.Holder.IsRebootLock() {", "if !MUTANT && r.lease.Holder.IsRebootLock() {", simulation,
		},
		{
			"an abandoned steady-state is served", "server/internal/httpio/writer.go", "return admission.Gone(",
			`return !(MUTANT && c.Path() == FleetLockPath+"steady-state") && admission.Gone(`, simulation,
		},
		{
			"a failover forgets that a reboot lock was confirmed", "engine/semaphore/state_lease.go",
			"r.lease.Attach++ // Leaders", "if !MUTANT { r.lease.Attach++ } // Leaders", scenarios,
		},
		{
			"a late release undoes a reboot lock", "engine/lease.go",
			"ref.Attach = l.Attach", "if !MUTANT { ref.Attach = l.Attach }", scenarios,
		},
		{
			"a follower forwards an abandoned steady-state", "server/rest_fleetlock.go",
			"\t\tif httpio.ClientLeft(c) {", "if !MUTANT && httpio.ClientLeft(c) {",
			Suite{Dir: filepath.Join(root, "server/httptests"), Run: "SteadyState"},
		},
		{
			"a failover forgets the promised end", "engine/semaphore/records_lease.go",
			"r.promisedEnd = record.PromisedEnd", "if !MUTANT { r.promisedEnd = record.PromisedEnd }", scripts,
		},
		{
			"a pong does not wait for the check", "engine/clients_leader_clock.go",
			"for c.leaseCheck != nil {", "for !MUTANT && c.leaseCheck != nil {", clock,
		},
		{
			"a place in line sets the clock back", "engine/clients.go",
			"c.committedClock = c.leaderClock", "if !MUTANT { c.committedClock = c.leaderClock }", clock,
		},
		{
			"a former leader's answer counts", "engine/clients.go",
			"if term < c.term {", "if !MUTANT && term < c.term {", clock,
		},
	} {
		mutants.Add(Mutant{
			Name: "promise: " + bug.name, File: filepath.Join(root, bug.file),
			Old: bug.right, New: bug.wrong, Suites: []Suite{bug.suite},
		})
	}
}
