package apitype

import "time"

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

// UpgradeStatus says which storage format the cluster uses.
type UpgradeStatus struct {
	Format int `json:"format"` // The number of the storage format that the cluster uses.
	Newest int `json:"newest"` // The newest format that this server's release knows.
}

// SignedToken is a token that was just made.
type SignedToken struct {
	Token       string `json:"token"`         // The token. Send it in the header `Authorization: Bearer TOKEN`.
	ExpiresInMS int64  `json:"expires_in_ms"` // For how many milliseconds the token is valid.
}
