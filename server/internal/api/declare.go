package api

import "time"

// Servers with --declare send a DeclareReport to the leader, through their own API. Package declare says what for. This
// exchange is no part of the public API, and both sides ignore unknown fields.

// DeclareReport says that a server is running, and may read or write the cluster's records of applied entries.
type DeclareReport struct {
	// Server identifies the process.
	Server string `json:"server"`
	// File is the hash of the file that the server follows. It is empty until the server has imported one.
	File string `json:"file,omitempty"`
	// Importing asks for the turn to import, or keeps it. A report without it ends the server's turn.
	Importing bool `json:"importing,omitempty"`
	// ReadRecords asks for all records, which come only with the turn.
	ReadRecords bool `json:"read_records,omitempty"`
	// Records has the records to store, by key.
	Records map[string]string `json:"records,omitempty"`
}

// DeclareAnswer is the leader's answer to a DeclareReport.
type DeclareAnswer struct {
	HasTurn bool `json:"has_turn"`
	// Files has the sorted hashes of the running servers' files. It is empty while a new leader may not know them all.
	Files   []string          `json:"files,omitempty"`
	Records map[string]string `json:"records,omitempty"`
}

// DeclareReportInterval is the time between two reports of a server.
const DeclareReportInterval = 2 * time.Second
