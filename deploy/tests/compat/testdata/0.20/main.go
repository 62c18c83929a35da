// A program written for the Go client of release 0.20. Argument: the server's URL.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/permitd/permitd/server/client"
)

func main() {
	ctx := context.Background()
	c := must(client.New(client.Config{URL: os.Args[1]}))
	defer c.Close()

	// The request names the rate of a semaphore that nobody has declared.
	request := client.Request{Rate: "5/300d,burst=1", Wait: client.NoWait}
	err := must(c.Acquire(ctx, "sms", request)).Release()
	expect(err == nil, err)

	_, err = c.Acquire(ctx, "sms", request)
	expect(errors.Is(err, client.ErrNoPermit), err)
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
