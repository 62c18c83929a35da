// Command build compiles the released programs and libraries that the tests run, so that no test has to wait for a
// compiler.
package main

import (
	"fmt"
	"log"

	"github.com/permitd/permitd/deploy/internal/released"
)

func main() {
	for _, release := range released.All {
		fmt.Println("release", release)
		if _, err := release.Program(); err != nil {
			log.Fatal(err)
		}
	}
	fmt.Println("the libraries of release", released.OlderRuntimes)
	if err := released.OlderRuntimes.CompileLibraries(); err != nil {
		log.Fatal(err)
	}
}
