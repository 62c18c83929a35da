package server_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/localnode"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/server/client"
)

// This program embeds a server with a local store and policies, takes permits through a client, and shuts down.
func Example() {
	// A real program keeps its directory, so that definitions and leases survive a restart.
	dir, err := os.MkdirTemp("", "permitd-")
	if err != nil {
		log.Fatal(err)
	}
	err = runEmbedded(context.Background(), dir)
	if err := errors.Join(err, os.RemoveAll(dir)); err != nil {
		log.Fatal(err)
	}
	// Output: uploading with 3 of 100 permits
}

// runEmbedded serves for the time of one upload. The deferred calls stop the client, the server and then the store.
func runEmbedded(ctx context.Context, dir string) (err error) {
	store, err := localnode.Open(localnode.Config{Dir: dir})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()

	host, err := policies.New(policies.Config{})
	if err != nil {
		return err
	}
	s, err := server.New(server.Config{
		Engine:    engine.Config{Nodes: []engine.Node{store}},
		Policies:  host, // Shutdown closes the host.
		LocalOnly: true,
	})
	if err != nil {
		return errors.Join(err, host.Close())
	}
	defer func() {
		stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
		defer cancel()
		err = errors.Join(err, s.Shutdown(stopping))
	}()

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	go func() {
		if err := s.Serve(listener); err != nil { // Serve returns nil after Shutdown.
			log.Print(err)
		}
	}()
	if err := s.Ready(ctx); err != nil {
		return err
	}

	c, err := client.New(client.Config{URL: "http://" + listener.Addr().String()})
	if err != nil {
		return err
	}
	defer c.Close()
	return uploadUnderLimit(ctx, c)
}

// uploadUnderLimit declares a semaphore whose policy takes one permit for each megabyte, and works under a lease of it.
func uploadUnderLimit(ctx context.Context, c *client.Client) error {
	bySize := &client.Binding{Name: "builtin:size", Config: "bytes 1000000"}
	if _, err := c.Put(ctx, "uploads", client.Definition{Limit: 100, Policy: bySize}, 0); err != nil {
		return err
	}
	lease, err := c.Acquire(ctx, "uploads", client.Request{Attributes: map[string]string{"bytes": "2500000"}})
	if err != nil {
		return err
	}
	// Real work must stop when lease.Context() ends.
	fmt.Printf("uploading with %d of 100 permits\n", lease.Permits[0].Weight)
	return lease.Release()
}
