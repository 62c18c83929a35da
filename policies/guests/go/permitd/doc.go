// Package permitd lets a policy that is written in Go read a request and answer it. This is a whole policy:
//
//	//go:build wasip1
//
//	package main
//
//	import "github.com/permitd/permitd/policies/guests/go/permitd"
//
//	func main() {}
//
//	//go:wasmexport evaluate
//	func evaluate(requested, limit, available, waiting int64) int64 {
//		if tier, _ := permitd.Attribute("tier"); tier == "gold" {
//			return requested
//		}
//		return 2 * requested
//	}
//
// Build it with
//
//	GOOS=wasip1 GOARCH=wasm go build -trimpath -buildvcs=false -buildmode=c-shared -ldflags="-s -w" -o policy.wasm
//
// evaluate returns the weight, [NoOpinion], or [Deny]. A policy with a configuration may export configure, which returns 0 if the
// configuration is fine. Only [Config], [Log] and [InZone] may be called there.
//
// Requests that are served by the same instance share its variables, unless the binding says isolation: fresh.
// The package is built for GOOS=wasip1 only. TinyGo should work too, but has not been tried.
package permitd
