package tests

import (
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server"
)

func TestThePageOfNodesSaysWhenNoServerCouldTakeOver(t *testing.T) {
	t.Parallel()
	testenv.Extended(t)
	redis := redistest.Start(t)
	start := func() *permitd {
		node, err := redisnode.New(redisnode.Config{Addr: redis.Addr})
		testenv.NoError(t, err)
		address := testenv.Address(t)
		p := &permitd{t: t, url: "http://" + address, nodes: []engine.Node{node}}
		p.start(func(cfg *server.Config) { cfg.Advertise = address })
		return p
	}
	leader, follower := start(), start()
	v := openTab(t, follower.url+"/#/nodes")
	v.waitForText("Servers connected\n2")
	v.waitForElementTexts(".no-standby") // The page has no such warning.

	leader.stop()

	v.waitForText("Servers connected\n1", "none could take over")
	v.pictures("one-server")
}

func TestThePageOfNodesExpectsNoSecondServerOfAnEmbeddedStore(t *testing.T) {
	t.Parallel()
	v := openTab(t, serve(t).url+"/#/nodes")
	v.waitForText("Servers connected\n1")
	v.waitForElementTexts(".no-standby") // The page has no such warning.
}
