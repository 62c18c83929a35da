// Package admincmd has the small commands, such as ls, create and acquire, which call a server and print its answer.
// Each is in a file with its name: permitd ps in ps.go, permitd resume in pause_resume.go. Two files serve several
// commands:
//
//	definition_flags.go   the flags that define a semaphore or a template
//	bindings.go           showing the policies of a semaphore or a template
//
// signals.go lets permitd acquire clean up before a signal ends it.
package admincmd
