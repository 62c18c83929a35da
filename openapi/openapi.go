// Package openapi embeds the generated documents that describe permitd's API, so that a server can serve them. They are
// made of the comments and types of package server: make openapi writes them anew, and CI fails where they differ.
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

	// Import is the file of permitd import in JSON Schema. It alone is not generated: tests of the command hold it to
	// what import accepts.
	//
	//go:embed import.schema.json
	Import []byte

	// Swagger is the API in Swagger 2.0, for programs written for release 0.1. Others should use Document.
	//
	//go:embed swagger.json
	Swagger []byte
)
