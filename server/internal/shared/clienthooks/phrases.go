package clienthooks

// This file has the parts of the Go client's errors that the commands and the middleware leave out.

const (
	// NoAnswer begins the error of a request that no server has answered.
	NoAnswer = "no answer in time: "
	// RaiseTimeout ends the detail of a request that was still in the queue at its timeout.
	RaiseTimeout = "; raise the timeout to wait longer"
)
