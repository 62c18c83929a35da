// Package engine is for those who build or change a permitd server; to take permits, use package server/client.
// It leases permits of semaphores to the clients of one server, and agrees with the other servers.
//
// The rules are in package semaphore, the replication in package quorum. This package connects them. One server is the
// leader: it has the State and decides. Every server tracks the requests of its own clients, and forwards them to the
// leader as commands. An acquire goes this way:
//
//	Engine.Ask                  makes a Request
//	clients.send                sends a command to the leader, in this process (localConn) or over a connection
//	                            (sender, Engine.Serve)
//	leader.round                applies all commands that have come in to the State
//	leader.acquire              calls State.Acquire, which returns true if a policy must weigh the request first
//	leader.evaluatePolicies     then calls Config.Weigh on a worker, so that a slow policy does not block the loop
//	leader.continueAfterPolicy  calls State.Acquire again in a later round, with the weighed request
//	quorum.Leadership.Write     sends what a round has changed, such as the grant, to all nodes as one batch
//	outbox.deliver              sends the answers once a quorum of the nodes has the batch
//	                            (those that need no write go out at once)
//	clients.handleAnswers       finds the Request, which reports an Event to the caller of Ask
//
// Without a policy, the first call of State.Acquire decides. The server sets Config.Weigh to policies.Host.Weigh.
//
// When a leader fails, each server resends its unanswered commands to the next one. The invariants are stated at the
// type leader. ARCHITECTURE.md explains the whole design, SAFETY.md why it is safe, LIVENESS.md why it makes progress,
// and RATIONALE.md the smaller decisions.
//
// # Files
//
// engine.go has Engine, and api.go the types of its calls. request.go follows one acquire, and lease.go renews and
// releases. follow.go and wire.go connect a follower to the leader, and storage_format.go upgrades an older storage
// format. The prefix of most other files is their topic:
//
//	leader     the leader's loop, and what a new leader does first
//	clients    a server's side of the exchange: resending, renewing, the leader's clock and overload
//	operator   what operators read and change
//	history    the lease history
//	secret     the signatures of lease strings and places
package engine
