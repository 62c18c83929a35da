// Command permitd limits how many programs, on any number of machines, do something at the same time.
package main

import (
	"context"
	"os"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/command"
)

func main() {
	// A server starts this program again to compile a policy. In such a child process, CompileChild does not return.
	policies.CompileChild()
	os.Exit(command.Run(context.Background(), os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}
