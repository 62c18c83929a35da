//go:build wasip1

// This policy gives requests of the tier gold a higher priority, and the permits that they ask for. Other requests are
// denied when less than a quarter of the permits is free. Otherwise they weigh double and get a TTL of 5 s.
package main

import (
	"time"

	"github.com/permitd/permitd/policies/guests/go/permitd"
)

func main() {}

//go:wasmexport evaluate
func evaluate(requested, limit, available, waiting int64) int64 {
	if tier, _ := permitd.Attribute("tier"); tier == "gold" {
		permitd.SetPriority(10)
		return requested
	}
	if 4*available < limit {
		return permitd.Deny("less than a quarter is free")
	}
	permitd.SetTTL(5 * time.Second)
	return 2 * requested
}
