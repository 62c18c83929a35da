// Command sources prints the source directory of each release since 0.2, one a line. The tests have compiled the
// packages there, so a script that reads them need not compile them again.
package main

import (
	"fmt"
	"log"

	"github.com/permitd/permitd/deploy/internal/released"
)

func main() {
	for _, release := range released.All {
		if !release.Since(released.V02) {
			continue
		}
		dir, err := release.Source()
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(dir)
	}
}
