// Package quorum is for those who change permitd's replication, or add a kind of node. It keeps a state on several
// nodes, so that the state outlives the loss of fewer than half of them. Each server has a [Replica], and one of them
// leads and writes.
//
// Elections and replication follow Raft; recovery does not, because the nodes are passive and may lose their data.
// engine/SAFETY.md specifies the protocol, and argues why it is safe. Comments here use its terms, and cite its rules
// as R1 to R7. It also maps names such as [Promise], [Reign] and [Skip] to those terms. engine/LIVENESS.md explains the
// timeouts. The "state machine" is the caller's Config.Lead, which gives the keys and values their meaning.
//
// # Files
//
//   - quorum.go has Replica. node.go defines what a node must do, and node_memory.go is the simplest such node.
//   - reign.go makes and commits batches, and reign_history.go keeps the latest ones. link.go sends them to one node,
//     and link_status.go has that node's status. link_oversized.go gets a node past a batch that is too large for its
//     link.
//   - election.go carries out an election, whose decisions are pure functions in internal/election.
//     election_failover.go, election_fastpath.go and election_slow.go delay an election or start it early.
//   - loss_report.go and loss.go recover from data loss. loss_skip_pause.go skips the recovery pause, or begins it
//     late.
//   - checksum.go detects a damaged state, and checksum_scrub.go looks for one in the background.
//   - label.go marks which cluster a node belongs to, and format.go upgrades its storage format.
//   - move.go, move_guards.go, move_rename.go and restore.go change a cluster that is out of service, with the calls in
//     offline.go. move_at_start.go decides whether a starting server must move the cluster first.
//   - backup.go writes and reads backup files.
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
// replicas share the node, its [Conn] must also be a [Reporter], or a pause after a loss of data can be too short.
// Package servecmd makes the nodes from the flags, for serve, move and restore.
package quorum
