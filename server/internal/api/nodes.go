package api

import (
	"time"

	"github.com/permitd/permitd/engine"
)

// LeaderWithoutAddress is Nodes.Leader if this server leads and advertises no address, as with the embedded store.
const LeaderWithoutAddress = "this server"

// Nodes describes the leader and the state of each node.
type Nodes struct {
	// The address at which other servers reach the leader. It is left out while there is no leader. A guest
	// gets `(hidden)`.
	Leader string `json:"leader,omitempty"`
	// The number of the leader's term, which grows with each election.
	Term int64 `json:"term"`
	// How many servers are connected, including the leader. It is left out while this server cannot reach a leader.
	Servers int `json:"servers,omitempty"`
	// How many nodes must work.
	Quorum int `json:"quorum"`
	Recovery
	// For a day after a recovery has found outdated data or none, it says what to do. The answer to a recovery also
	// warns if ended tokens may work again.
	Warning string `json:"warning,omitempty"`
	// The files that servers watch and cannot use. The log of each server says why.
	UnusableFiles []UnusableFile `json:"unusable_files,omitempty"`
	// The nodes that store the data.
	Items []Node `json:"items"`
}

// Recovery says what holds back grants after a restart of the nodes or a loss of data.
type Recovery struct {
	// For how many more milliseconds the recovery pause lasts, because the nodes have lost data. Nothing is granted
	// meanwhile, apart from what `limits_only_ms` allows. Renewals and releases work.
	RestingMS int64 `json:"resting_ms,omitempty"`
	// The last part of `resting_ms`, in which only the semaphores with a limit or a tenant's cap grant nothing.
	LimitsOnlyMS int64 `json:"limits_only_ms,omitempty"`
	// True while the semaphores with a quota grant nothing, because Redis has yet to save a snapshot.
	AwaitsSave bool `json:"awaits_save,omitempty"`
}

// RecoveryOf converts the engine's Recovery.
func RecoveryOf(r engine.Recovery) Recovery {
	return Recovery{r.Pause.Milliseconds(), r.LimitsOnly.Milliseconds(), r.AwaitsSave}
}

// Node is a Redis server, or the local file.
type Node struct {
	// The node's name. A guest gets `node 1`, `node 2` and so on, and `(hidden)` for the texts about the node.
	Name string `json:"name"`
	// A node that is `loading` is being brought up to date. One that is `out` has lost its data or cannot be used, and
	// one that is `down` does not answer.
	State string `json:"state" enums:"up,loading,out,down"`
	// Why the node is not up, or a warning about it.
	Reason string `json:"reason,omitempty"`
	// Why the node may lose data in a restart. It is left out for a durable node.
	NotDurable string `json:"not_durable,omitempty"`
	// When the node entered this state.
	Since time.Time `json:"since"`
	// How many batches of changes the node has not acknowledged yet.
	Behind int `json:"behind"`
	// How long the node's last answer took, in milliseconds.
	LatencyMS float64 `json:"latency_ms"`
}

// UnusableFile is a file that has changed since its server started, so that the server cannot use it.
type UnusableFile struct {
	// The server's address. It is left out with the embedded store.
	Server string `json:"server,omitempty"`
	// The flag that names the file, such as `--declare`.
	Flag string `json:"flag"`
}
