// A program written for the Go client of release 0.9. Argument: the server's URL.
package main

import (
	"context"
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"

	"github.com/permitd/permitd/server/client"
)

func main() {
	front := httptest.NewTLSServer(httputil.NewSingleHostReverseProxy(must(url.Parse(os.Args[1]))))
	defer front.Close()
	ca := must(os.CreateTemp("", "ca"))
	defer os.Remove(ca.Name())
	must(ca.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw})))

	c := must(client.New(client.Config{URL: front.URL, CAFile: ca.Name()}))
	defer c.Close()
	held := must(c.Acquire(context.Background(), "job", client.Request{Limit: 1}))
	err := held.Release()
	expect(err == nil, err)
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
