// A program written for the Go client of release 0.15. Argument: the server's URL.
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/permitd/permitd/server/client"
)

func main() {
	ctx := context.Background()
	c := must(client.New(client.Config{URL: os.Args[1]}))
	defer c.Close()

	var ready []string
	for server, err := range c.NodesOfEach(ctx) {
		expect(err == nil, err)
		expect(server.NotReady == "", server)
		ready = append(ready, server.URL)
	}
	expect(len(ready) == 1, ready)
}

func must[T any](v T, err error) T {
	expect(err == nil, err)
	return v
}

func expect(ok bool, got any) {
	if !ok {
		panic(fmt.Sprintf("unexpected: %+v", got))
	}
}
