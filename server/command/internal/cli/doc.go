// Package cli has what permitd's commands share: exit codes, flags, the connection to a server, and output. What only
// one package of commands needs belongs in that package.
//
//	exit.go, hints.go    exit codes, and the advice that follows an error
//	mistakes.go          the advice on a wrong command, flag or number of arguments
//	guesses.go           the words that people bring from other tools
//	environment.go       the PERMITD_ variables
//	values.go            parsing the values of flags
//	warnings.go          input that is valid, but probably a mistake
//	wants.go             the mistakes in NAME[=PERMITS]...
//	remote.go            the connection to a server
//	concurrent.go        many calls side by side
//	request_flags.go     the flags of a request for permits
//	stdio.go, table.go   input, questions, JSON and tables
//	progress.go          the status line during a wait
//	log_queue.go         output that never blocks
//	help.go              --help and wrapped text
//	completion.go        completion in the shell
package cli
