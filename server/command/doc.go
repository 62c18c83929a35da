// Package command is permitd's command line. [Run] is what main.go calls.
//
// # The way of one command
//
// This is what happens for "permitd get exports":
//
//  1. Run builds the tree of commands. newGet adds its flags, and with addOutputFlags those of all clients.
//  2. Cobra parses the arguments. readEnvironment then sets omitted flags that have a PERMITD_ variable, like --url.
//  3. The command's RunE passes a function to remote.callServer, which gives it a client and a timeout.
//  4. That function calls the server, and prints the answer as text or as JSON.
//  5. If it fails, withExitCode wraps the error in an exitError.
//  6. Run prints the error with the advice of errorText, and returns the exit code.
//
// # Adding a flag
//
//  1. Add a test. commands_test.go has a table of command lines, with their exit codes and output.
//  2. Define the flag in the command's constructor, such as newPs, before the call of addOutputFlags.
//  3. If the server must know the value, add it to the call in server/client and to the handler in server.
//  4. If it is a flag of run, serve, proxy or all clients, run "make docs". The manual's tables list only those flags.
//
// # The files
//
// Each command is in a file with its name: permitd ps in ps.go, permitd resume in pause_resume.go. The large commands
// have several files:
//
//	serve.go             the steps of a start and a shutdown
//	serve_flags.go       its flags and their checks
//	serve_announce.go    waiting for a quorum, and telling people and systemd
//	serve_files.go       the files that are reloaded when they change
//	serve_declare.go     --declare
//	serve_*.go           the log, traces, and the migration from release 0.1
//	run.go               from the wait for permits to the exit code of the job
//	run_environment.go   the job's variables and its report
//	run_stop.go          stopping the job when the lease is lost
//	policy_*.go          the subcommands of policy; policy test is in policy_cases.go
//	internal/declare     the work of import, export and --declare
//
// The other files have what commands share:
//
//	command.go           Run and the tree of commands
//	exit.go, hints.go    exit codes, and the advice that follows an error
//	environment.go       the PERMITD_ variables
//	values.go            parsing the values of flags
//	warnings.go          input that is valid, but probably a mistake
//	remote.go            the connection to a server
//	request_flags.go     the flags of a request for permits
//	definition_flags.go  the flags that define a semaphore or a template
//	store*.go, redis.go  the store, which serve, move and restore open
//	stdio.go, table.go   input, questions, JSON and tables
//	progress.go          the status line during a wait
//	log_queue.go         output that never blocks
//	help.go              --help and wrapped text
//	completion.go        completion in the shell
//	deprecated.go        the flags and commands of release 0.1
package command
