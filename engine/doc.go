// Package engine leases permits of semaphores to the clients of one replica, and agrees with the other replicas.
//
// The rules are in package semaphore, the replication in package quorum. This package connects them. One replica is the
// leader: it has the State and decides. Every replica tracks the requests of its own clients, and forwards them to the
// leader as commands. An acquire goes this way:
//
//	Engine.Ask             makes a Request
//	clients.send           sends a command to the leader, in this process (localLink) or over a connection
//	                       (sender, Engine.Serve)
//	leader.round           applies all commands that have come in to the State, and writes what has changed as one batch
//	quorum.Reign.Write     sends the batch to all nodes
//	outbox.deliver         sends the answers once a quorum of the nodes has the batch
//	                       (those that need no write go out at once)
//	clients.handleAnswers  finds the Request, which reports an Event to the caller of Ask
//
// When a leader fails, each replica resends its unanswered commands to the next one. RATIONALE.md says why things are
// as they are.
package engine
