package clienthooks

// This file has the parts of the Go client's errors that the commands and the middleware leave out.

const (
	// NoAnswerPrefix begins the error of a request that no server has answered.
	NoAnswerPrefix = "no answer in time: "
	// RaiseTimeoutSuffix ends the detail of a request that was still in the queue at its timeout.
	RaiseTimeoutSuffix = "; raise the timeout to wait longer"
)
