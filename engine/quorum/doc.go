// Package quorum is for those who change permitd's replication, or add a kind of node. It keeps a state on several
// nodes, so that the state outlives the loss of fewer than half of them. Of the [Server] values that use the same
// nodes, one leads and writes.
//
// Elections and replication follow Raft; recovery does not, because the nodes are passive and may lose their data.
// engine/SAFETY.md specifies the protocol, and argues why it is safe. Comments here use its terms, and cite its rules
// as R1 to R7. engine/LIVENESS.md explains the timeouts. The "state machine" is the caller's Config.Lead, which
// gives the keys and values their meaning.
//
// # Files
//
// quorum.go has Server. The prefix of most other files is their topic, and a test stands beside its source:
//
//	node        what a node must do, and the simplest such node
//	leadership  how the leader makes and commits batches, and keeps the latest ones
//	nodeconn    how batches reach one node, and that node's status
//	election    when an election begins and how it runs; its decisions are pure functions in internal/election
//	loss        the recovery from data loss, and when its pause is skipped
//	stop        how a clean stop is recorded, so that a restart of the nodes keeps the budgets
//	checksum    how a damaged state is found
//	move        moving or renaming a cluster, also when a server starts
//
// label.go marks which cluster a node belongs to, and format.go upgrades its storage format. backup.go and restore.go
// handle backups. offline.go has the calls with which a move or a restore changes a cluster that is out of service.
//
// # Tests
//
// Each rule of the protocol is a condition with a comment that begins with "rule:". TestMutants takes one after the
// other out of the source, and sees a test fail. TestModel tries every order of the protocol's steps, within the bounds
// that model_test.go gives. They run with make mutate and make model-check.
//
// # Adding a kind of node
//
// Implement [Node], and pass it to nodetest.Run, which has the tests that every kind of node passes. If several
// servers share the node, its [Conn] must also be a [Reporter], or a pause after a loss of data can be too short.
// If the node can be far away, its Conn should be a [Sender].
// Package servecmd makes the nodes from the flags, for serve, move and restore.
package quorum
