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
//
// # For contributors
//
// The rest of this comment is for those who change the server.
//
// The server is an Echo application. Start with routes.go, which has the table of routes, and http_middleware.go, which
// has the middleware for all requests. server.go builds the parts. The prefix of most other files is their role:
//
//	server  background work and shutdown
//	access  who is served: origins, tokens and overload
//	http    the other middleware, the error handler, and traces
//	rest    the handlers for holders: acquire, consume, hold, renew, release and FleetLock, and those for monitoring
//
// # The parts
//
// All else is in packages under internal. Each imports only those above it in this list, and none imports this package.
//
//	api       the JSON types that apitype lacks, the channel's messages, errors, and what a token may not see
//	httpio    Echo's binder and serializer, and what else all handlers need
//	eventlog  the log of what operators did and what happened to the cluster
//	cluster   how a server reaches the leader
//	watch     the polling of what lease channels watch
//	channel   the lease channel, which is the WebSocket that the client libraries use
//	operator  the handlers that read and change semaphores, templates, policies, leases, nodes and tokens
//
// internal/channel/release_on_disconnect.go decides what becomes of a permit when its connection ends. The remaining
// packages under internal are small libraries, which the commands and the Go libraries use too, or helpers of tests.
//
// A test that needs only a running server goes into the folder tests, and starts its server with internal/testing/servertest.
// The tests in this folder also reach into the server, through export_test.go. Those of one part lie beside it.
//
// # A REST acquire
//
//  1. POST /v1/semaphores/db/acquire is routed by Echo (routes.go), and gets a request id (http_middleware.go).
//  2. Its origin, its token and its user's load are checked (the files access_*.go).
//  3. The handler (rest_acquire.go) calls c.Bind (httpio/request.go), and builds an engine.Acquire (api/acquire.go).
//  4. The engine asks the leader. If another server leads, it uses the connection of cluster/link.go.
//  5. If db has a policy, the leader runs it first (package policies). The policy weighs the request, which decides how
//     many permits it takes, or denies it. Then the request waits in the queue until those permits are free.
//  6. The handler waits for the engine's answer. If the client leaves meanwhile, the handler cancels the request.
//  7. A grant is answered with the lease (api/leases.go). Anything else, such as the policy's denial, is answered with
//     a problem (api/problems.go).
//  8. The lease does not depend on the connection. The client renews and releases it (rest_release_renew.go).
//
// # A WebSocket lease
//
// These files are in package channel, whose comment also says how to add a message.
//
//  1. GET /v1/ws passes the same middleware. Its handler checks the token, and upgrades the connection (hub.go).
//  2. The connection's reader (frames.go) passes each message to the handler of its type (dispatch.go).
//  3. The handler of "acquire" asks the engine as above, but does not wait (requests.go).
//  4. The leader has the semaphore's policy weigh the request, and queues it. A denial becomes the message "refused".
//  5. The engine's events become the messages "waiting" and "granted" (api/messages.go), which a writer sends.
//  6. The engine renews the lease while the connection is open. Pings show whether the client is still there
//     (keepalive.go).
//  7. The client sends "release", or the connection ends (release_on_disconnect.go).
//
// # Adding an endpoint or an error
//
// An endpoint is a line in routes.go, which names its scope, and an echo.HandlerFunc with its comment for the API
// document. Most handlers belong in package operator, whose comment has their steps. A new type of request also needs
// an example in openapi/generate/examples.go. Then run "make openapi docs".
//
// Echo reuses a context, so no goroutine may use one after its handler has returned. A handler that flushes must write
// through httpio.Writer.
//
// An error has its kind in api/problems.go. Kinds are stable, since programs rely on them. The text says what to do.
//
// # Adding a field of a request
//
// Add a sample to api_fields_test.go, and run
//
//	go test ./server ./server/httptests ./engine/semaphore -run 'EveryField|EveryMaxLength'
//
// That fails while the field does not reach the leader, exceeds its maxLength, or is lost from a stored lease. It also
// fails if the Go client's Acquire sends the field to an older server.
//
//  1. In api/acquire.go, add the field to AcquireRequest and BuildAcquire. Then run "make openapi".
//  2. In engine/semaphore, add it to Acquire, check it in request_validate.go, and count it in Acquire.Footprint.
//  3. Decide whether a retry must have the same value (request_fingerprint.go there) or replaces it (state_retry.go).
//     Fingerprints are stored, so hash the field only if it is set.
//  4. If a lease keeps it, add it to Lease and newLease, and write and read it in records_lease.go.
//     Package storage in engine/internal says what a rolling upgrade demands of it.
//  5. Announce it as a feature, and add it to the four clients and to command/internal/cli/request_flags.go.
//
// # Announcing a feature
//
// A server refuses fields that it does not know, so a client sends a new one only if the message "welcome" announces
// it. Add the feature's name to Features in api/messages.go and to the comment in WelcomeMessage, and run
// "make openapi". The Go client keeps the announced features in connection.features.
//
// A field that limits the request, as "rate" does, is always sent, since it is safer to be refused than to be granted
// without it. An older leader drops unknown fields, but refuses an unknown command. So a follower must forward such a
// request as a new command (engine/wire.go).
//
// REST has no "welcome". There a client uses a header, or sends the field and passes the refusal on to its caller.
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
