// Command build compiles the released clients and programs that the tests of the size $TESTENV_SIZE run, so that no test
// has to wait for a compiler.
package main

import (
	"fmt"
	"log"

	"github.com/permitd/permitd/deploy/internal/released"
)

func main() {
	for _, release := range released.All {
		if err := release.CompileClient(); err != nil {
			log.Fatal(err)
		}
		if !release.IsBuilt() {
			continue
		}
		fmt.Println("release", release)
		if _, err := release.Program(); err != nil {
			log.Fatal(err)
		}
	}
}
