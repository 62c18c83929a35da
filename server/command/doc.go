// Package command is permitd's command line. [Run] is what main.go calls.
//
// # The packages
//
// The commands themselves are in the packages under internal:
//
//	tree        the list of all commands, in the groups of the help
//	servecmd    serve, and the commands that copy its store: backup, restore and move
//	runcmd      run, which holds permits while a job runs
//	proxycmd    proxy, which holds a permit for each request that it passes on
//	policycmd   policy and its subcommands
//	admincmd    all others, which call a server and print its answer: ps in ps.go, resume in pause_resume.go
//	declare     the work of import, export and serve --declare
//	cli         what they all share: exit codes, flags, the connection to a server, and output
//	job         the processes of run's job: starting, signalling and waiting for them
//	proxy       the reverse proxy that proxycmd configures
//	memlimit    the memory that the system allows this process
//	format1     the conversion of a store from storage format 1
//
// Imports go one way: from this package to tree, on to the packages of the commands, and from these to the others.
// The packages of the commands do not import each other, except that policycmd uses admincmd to change and print a
// semaphore.
//
// The folder clitests has the tests that run whole command lines. They need the whole program, which Go would link
// again for each package if they were beside the commands. A test of a single function is beside that function.
//
// # The way of one command
//
// This is what happens for "permitd get exports":
//
//  1. Run builds the tree of commands. admincmd.NewGet adds its flags, and with AddOutputFlags those of all clients.
//  2. Cobra parses the arguments. cli.ReadEnvironment then sets omitted flags that have a PERMITD_ variable.
//  3. The command's RunE passes a function to cli.Remote.CallServer, which gives it a client and a timeout.
//  4. That function calls the server, and prints the answer as text or as JSON.
//  5. If it fails, cli.WithExitCode gives the error an exit code.
//  6. Run prints the error with the advice of cli.ErrorText, and returns the exit code.
//
// # Adding a flag
//
//  1. Add a test. clitests/commands_test.go has a table of command lines, with their exit codes and output.
//  2. Define the flag in the command's constructor, such as admincmd.NewPs, before the call of AddOutputFlags.
//  3. If the server must know the value, add it to the call in server/client and to the handler in server.
//  4. If it is a flag of run, serve, proxy or all clients, run "make docs". The manual's tables list only those flags.
//
// A flag of serve gets its environment variable by itself.
//
// # Adding a command
//
// Write its constructor in the package that the list above names, and add it to its group in package tree. Then run
// "make docs", which copies the help text into the manual.
package command
