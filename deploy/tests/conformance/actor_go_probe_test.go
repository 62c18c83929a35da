package conformance

import (
	"context"
	"encoding/json"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/server/client"
)

// probe makes the Go actor's call with an odd value. base has the settings for a new client.
func (o order) probe(from *client.Client, base client.Config) {
	var err error
	switch o.Probe.Call {
	case "connect":
		err = o.probeConnect(base)
	case "release":
		err = o.probeRelease(from)
	default:
		err = o.probeRequest(from)
	}
	if err != nil {
		o.reportError("failed", err)
		return
	}
	o.report(event{Is: "succeeded"})
}

func (o order) probeConnect(cfg client.Config) error {
	cfg.URL = o.URL
	switch text := o.Probe.text(); o.Probe.Field {
	case "path":
		cfg.URL += "/" + text
	case "token":
		cfg.Token = text
	case "header_name":
		cfg.Headers = text + ": x"
	case "header":
		cfg.Headers = "Access-Id: " + text
	}
	c, err := client.New(cfg)
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = c.Consume(context.Background(), o.Semaphore, client.Request{})
	return err
}

func (o order) probeRelease(from *client.Client) error {
	lease, err := from.Acquire(context.Background(), o.Semaphore, client.Request{})
	if err != nil {
		return err
	}
	switch p := o.Probe; p.Field {
	case "used_name":
		lease.Settle(map[string]int64{p.text(): 1})
	case "used":
		lease.Settle(map[string]int64{"tokens": p.times(1)})
	case "backoff":
		lease.Backoff(p.duration())
	}
	return lease.Release()
}

func (o order) probeRequest(from *client.Client) error {
	ctx := context.Background()
	name := o.Semaphore
	if o.Probe.Field == "semaphore" {
		name = o.Probe.text()
	}
	switch r := o.Probe.request(); o.Probe.Call {
	case "consume":
		_, err := from.Consume(ctx, name, r)
		return err
	case "grant":
		grant, err := from.Grant(ctx, name, r)
		if err == nil {
			_, err = from.Release(ctx, grant.Secret, 0)
		}
		return err
	default:
		lease, err := from.Acquire(ctx, name, r)
		if err != nil {
			return err
		}
		return lease.Release()
	}
}

func (p probe) request() client.Request {
	text := p.text()
	number := int(p.times(1))
	return map[string]client.Request{
		"holder":         {Holder: text},
		"key":            {Key: text},
		"place":          {Place: text},
		"supersede":      {Supersede: text},
		"nested_in":      {NestedIn: text},
		"attribute_name": {Attributes: map[string]string{text: "x"}},
		"attribute":      {Attributes: map[string]string{"tenant": text}},
		"also_name":      {Also: map[string]int{text: 1}},
		"also":           {Also: map[string]int{"other": number}},
		"cost_name":      {Cost: map[string]int64{text: 1}},
		"cost":           {Cost: map[string]int64{"tokens": p.times(1)}},
		"permits":        {Permits: number},
		"limit":          {Limit: number},
		"priority":       {Priority: number},
		"wait":           {Wait: p.duration()},
		"ttl":            {TTL: p.duration()},
		"stay":           {Stay: p.duration()},
		"timeout":        {Timeout: p.duration()},
		"stop_grace":     {StopGrace: p.duration()},
	}[p.Field]
}

// text returns the value, or "" for a number. Half of a surrogate pair becomes half of an emoji in UTF-8.
func (p probe) text() (text string) {
	_ = json.Unmarshal(p.Value, &text)
	return strings.ReplaceAll(text, "\ufffd", "😀"[:2])
}

// times returns the int64 that is nearest to the number times a unit, or 0 for NaN or a text.
func (p probe) times(unit float64) int64 {
	number, _ := strconv.ParseFloat(p.Number, 64)
	switch product := number * unit; {
	case math.IsNaN(product):
		return 0
	case product >= math.MaxInt64:
		return math.MaxInt64
	default:
		return int64(max(product, math.MinInt64))
	}
}

func (p probe) duration() time.Duration { return time.Duration(p.times(float64(time.Second))) }
