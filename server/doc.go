// Package server is the HTTP server of permitd: REST, hold streams and the lease channel. Every replica serves all of them.
//
// A request enters in ServeHTTP, which checks where it comes from, and goes to its handler, which is named in routes. The handler
// decodes it (http_request.go), asks the engine, and answers with a struct of api_leases.go or returns an error, which http_errors.go turns
// into a problem for http_response.go. Requests that only the leader can answer are passed on to it (cluster_forward.go).
//
// Four files decide on access: access_origin.go checks a request's Host and Origin, access_token_check.go checks its token, access_redact.go removes from
// answers what the token may not see, and access_token_recheck.go ends the streams and waits that a token no longer allows.
//
// The lines that begin with @ are the source of the OpenAPI document: make openapi writes it.
//
//	@title						permitd
//	@version					1
//	@description				Parameters go in a JSON object, a form or the query string, but secrets do not belong in the query string. Unknown fields are refused. Durations have a unit, as in `25s`.
//	@description				Answers are JSON. Ignore fields that you do not know, because later releases add fields. An error has a `kind` that never changes (RFC 9457).
//	@description				Names are 1 to 200 bytes of UTF-8, escaped in the path. If a name is `.` or `..`, or a proxy rewrites `%2F`, put `-` in the path and the name in the query parameter `name`.
//	@description				If the server requires tokens, taking permits needs the scope `lease`, reading needs `read`, and managing needs `operate`. Renewing and releasing need no token. Lists show only what your token may read.
//	@license.name				Apache 2.0
//	@license.url				https://www.apache.org/licenses/LICENSE-2.0
//	@BasePath					/
//	@securityDefinitions.apikey	Bearer
//	@in							header
//	@name						Authorization
package server
