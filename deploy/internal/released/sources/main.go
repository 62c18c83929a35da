// Command sources prints the build flag and the source directory of each release since 0.2, one release a line. The
// tests have compiled the packages there with that flag, so a script that reads them need not compile them again.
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
		fmt.Println(release.BuildFlag(), dir)
	}
}
