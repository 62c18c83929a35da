// Package server runs a permitd server inside a Go program. It serves REST, hold streams and the lease channel, as
// "permitd serve" does. To use a server that runs elsewhere, you need only package
// [github.com/permitd/permitd/server/client]. For a test, use [github.com/permitd/permitd/server/client/permitdtest].
//
// # Embedding a server
//
// The package's example, in example_test.go, is a whole program with these steps:
//
//  1. Open the store: a directory with [github.com/permitd/permitd/engine/localnode], or Redis with
//     [github.com/permitd/permitd/engine/redisnode]. Servers that share Redis nodes also need [Config.Advertise].
//  2. If semaphores are to have policies, create a host with [policies.New].
//  3. Call [New], run [Server.Serve] in a goroutine, and wait for [Server.Ready].
//  4. Declare semaphores and take permits through a client.
//  5. Close the client, call [Server.Shutdown], and close the store, in this order.
//
// Without [Config.Tokens], everybody who reaches the listener may do everything. In that case, listen on a loopback
// address, and set [Config.LocalOnly].
package server

// The lines that begin with @ are the source of the OpenAPI document: make openapi writes it.
//
//	@title						permitd
//	@version					1
//	@description				Parameters go in a JSON object, a form or the query string, but secrets do not belong \
//	@description				in the query string. Unknown fields are refused. Durations have a unit, as in `25s`. A \
//	@description				`maxLength` counts bytes of UTF-8.
//	@description				Answers are JSON. Ignore fields that you do not know, because later releases add \
//	@description				fields. An error has a `kind` that never changes (RFC 9457).
//	@description				Names are 1 to 200 bytes of UTF-8, escaped in the path. If a name is `.` or `..`, or a \
//	@description				proxy rewrites `%2F`, put `-` in the path and the name in the query parameter `name`.
//	@description				If the server requires tokens, taking permits needs the scope `lease`, reading needs \
//	@description				`read`, and managing needs `operate`. Renewing and releasing need no token. Lists show \
//	@description				only what your token may read.
//	@license.name				Apache 2.0
//	@license.url				https://www.apache.org/licenses/LICENSE-2.0
//	@BasePath					/
//	@securityDefinitions.apikey	Bearer
//	@in							header
//	@name						Authorization
