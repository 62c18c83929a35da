//go:build wasip1

// Requests weigh double from 08:00 to 18:00 local time. The configuration is a time zone, such as Europe/Paris.
package main

import (
	"time"

	"github.com/permitd/permitd/policies/guests/go/permitd"
)

var zone string

func main() {}

//go:wasmexport configure
func configure() int32 {
	zone = permitd.Config()
	if _, known := permitd.InZone(time.Now(), zone); !known {
		permitd.Log(permitd.Error, "expected a time zone such as Europe/Paris")
		return 1
	}
	return 0
}

//go:wasmexport evaluate
func evaluate(requested, limit, available, waiting int64) int64 {
	local, _ := permitd.InZone(time.Now(), zone)
	if local.Hour() < 8 || local.Hour() >= 18 {
		return permitd.NoOpinion
	}
	return 2 * requested
}
