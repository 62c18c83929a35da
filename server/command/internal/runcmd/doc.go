// Package runcmd is permitd run, which holds permits while a job runs. Package job starts and signals
// the job's processes.
//
//	run.go           from the wait for permits to the exit code of the job
//	environment.go   the job's variables and its report
//	stop.go          stopping the job when the lease is lost
//	release.go       the release after the job
//	nested.go        a run inside the job of another run
//	run_other.go     the systems that have no permitd run
package runcmd
