// Package openapi embeds the documents that describe permitd's API, so that a server can serve them. `make openapi`
// generates them from the comments and types of package server, and CI fails if they are out of date.
package openapi

import _ "embed"

var (
	// Document is the API in OpenAPI 3.0, in JSON.
	//
	//go:embed openapi.json
	Document []byte

	// Channel has the messages of the lease channel in JSON Schema.
	//
	//go:embed channel.schema.json
	Channel []byte

	// Import is the JSON Schema of the file that `permitd import` reads. It is the only document that is written by
	// hand, and the command's tests check that it matches what the command accepts.
	//
	//go:embed import.schema.json
	Import []byte
)
