//go:build wasip1

// A guest for tests with a table of 3 MiB. Each call allocates 64 KiB, which it leaks if 2 permits are requested. It
// answers with the number of calls that its instance has had.
package main

import _ "github.com/permitd/permitd/policies/guests/go/permitd"

func main() {}

var (
	table   = make([]byte, 3<<20)
	garbage []byte
	leaked  [][]byte
	calls   int64
)

//go:wasmexport evaluate
func evaluate(requested, limit, available, waiting int64) int64 {
	calls++
	garbage = make([]byte, 64<<10)
	table[calls] = garbage[0]
	if requested == 2 {
		leaked = append(leaked, garbage)
	}
	return calls
}
