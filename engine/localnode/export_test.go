package localnode

import "os"

// JournalFile lets a test make writes to the journal fail.
func (n *Node) JournalFile() *os.File { return n.journalFile }
