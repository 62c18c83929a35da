package pagetests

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

// The chart is a canvas, so the test records the texts that are drawn after each clearing.
func TestTheLatencyChartGivesADeadNodeNoValueAndRepeatsNoTime(t *testing.T) {
	t.Parallel()
	const nodes = `{"quorum":2,"leader":"this server","items":[
		{"name":"redis-1","state":"up","latency_ms":2,"since":"2026-01-05T09:00:00Z"},
		{"name":"redis-2","state":"up","latency_ms":3,"since":"2026-01-05T09:00:00Z"},
		{"name":"redis-3","state":"down","latency_ms":0.1,"since":"2026-01-05T09:00:00Z"}]}`
	v := openTab(t, replay(t, serve(t), map[string]string{"/v1/nodes": nodes}))
	v.waitUntil(`(canvas => {
		const {clearRect, fillText} = canvas
		canvas.clearRect = function (...args) { window.drawn = []; clearRect.apply(this, args) }
		canvas.fillText = function (...args) { window.drawn.push(args[0]); fillText.apply(this, args) }
		return true
	})(CanvasRenderingContext2D.prototype)`)

	v.click("Nodes")

	v.waitUntil(`window.drawn?.some(text => text.startsWith("redis-3"))`)
	if got := v.evalText(`drawn.find(text => text.startsWith("redis-3"))`); got != "redis-3 –" {
		t.Errorf("got the label %q, want a dash for the latency", got)
	}
	if got := v.evalText(`drawn.filter((text, i) => text && drawn.indexOf(text) < i).join()`); got != "" {
		t.Errorf("got the repeated labels %s, want none", got)
	}
	v.pictures("latency")
}
