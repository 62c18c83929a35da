// Command last prints the build flag and the source directory of the last release. The tests have compiled the packages
// there with that flag, so a script that reads them need not compile them again.
package main

import (
	"fmt"
	"log"

	"github.com/permitd/permitd/deploy/internal/released"
)

func main() {
	dir, err := released.Last.Source()
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(released.Last.BuildFlag(), dir)
}
