// Package api has what clients see of the server: the JSON of requests, answers and the lease channel's messages, the
// errors, and the conversion of all these to and from the engine's types. It serves no request. Only [Presenter] reads
// the state of a running server, and it changes nothing.
//
// "make openapi" writes the API documents from the comments and tags of these types, so a field's comment is written
// for users. Every exported field is public API. A type that only one handler uses stays with that handler.
//
//	acquire.go, consume.go  requests for permits, which become an engine.Acquire
//	leases.go               grants, releases, renewals, and the lists of leases and waiters
//	definition.go           what operators set, with budgets.go, patch.go and definition_size.go
//	status.go               the present state of a semaphore
//	nodes.go, events.go     the state of the cluster, and the audit log
//	messages.go             the messages of the lease channel, and the features that it announces
//	encode.go               the JSON of answers
//	values.go               durations, amounts and other values with a syntax of their own
//	problems.go             errors and their kinds
//	refusals.go, guide.go   why a request got no permit, and which call a wrong guess may have meant
//	redact.go               what a token may not see
//	redact_guest.go         what a guest, such as a web page, may not see
//	presenter.go            the answers that depend on the server's state
package api

// List is one page of items.
type List[T any] struct {
	// The items on this page.
	Items []T `json:"items"`
	// Pass this value as `after` to get the next page. It is null on the last page.
	Next *string `json:"next" extensions:"x-nullable"`

	// Sentences about the parameters that were ignored because the list does not know them.
	Warnings []string `json:"warnings,omitempty"`
}
