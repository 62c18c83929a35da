package engine

// Many connections can read requests faster than the leader's one loop applies them, and everybody's renewals would
// wait behind those requests. So a server asks for a receipt now and then, which shows how far the loop has come.
//
// Say the commands 500, 1,000 and so on up to 3,000 have asked for receipts, and none has come. That is two too many,
// so a connection that calls Backlog now is told to wait for the receipt of command 1,000. Later callers wait for the
// same receipt or a later one, so connections continue in the order in which they stopped.
//
// A receipt waits for no policy, and normally for no commit. So distant nodes, slow policies and long queues do not
// count as a backlog.

const (
	// receiptEvery is the number of commands from one receipt to the next.
	receiptEvery = 500
	// receiptsMax is how many receipts may be outstanding without a backlog.
	receiptsMax = 4
	// receiptsFarBehind is how many outstanding receipts make FarBehind true.
	receiptsFarBehind = 3 * receiptsMax
	// receiptTimeout is the leader's silence after which a follower stops waiting for receipts.
	receiptTimeout = 7 * contactEvery
	// uncommittedMax is the number of uncommitted records beyond which the nodes count as behind too.
	uncommittedMax = 5000
)

// receipt is a receipt that the leader still owes.
type receipt struct {
	commandSeq int64
	// applied is closed when the command no longer waits for the leader's loop.
	applied chan struct{}
}

// Backlog returns nil if the leader keeps up with this server's commands. Otherwise it returns a channel that is
// closed when the leader is within about 2,000 commands of those sent so far, or seems to be gone. A caller that makes
// many requests without waiting for their answers should pause until then.
func (e *Engine) Backlog() <-chan struct{} {
	c := &e.clients
	c.mu.Lock()
	defer c.mu.Unlock()
	if excess := len(c.receipts) - receiptsMax; excess > 0 {
		return c.receipts[excess-1].applied
	}
	return nil
}

// FarBehind reports whether the leader is about 6,000 commands or more behind this server. While it is, a caller
// should check Backlog after every request, and not only after a batch.
func (e *Engine) FarBehind() bool {
	c := &e.clients
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.receipts) >= receiptsFarBehind
}

// settleReceipts stops waiting for the receipts of all commands up to commandSeq. The caller holds mu.
func (c *clients) settleReceipts(commandSeq int64) {
	for len(c.receipts) > 0 && c.receipts[0].commandSeq <= commandSeq {
		close(c.receipts[0].applied)
		c.receipts = c.receipts[1:]
	}
}

// sendReceipt sends the receipt for a command at the end of this round. If the nodes are far behind the loop, the
// receipt waits for the round's commit, because every renewal must.
func (l *leader) sendReceipt(to *connectedServer, commandSeq int64) {
	out := &l.immediate
	if l.uncommitted.Load() > uncommittedMax {
		out = &l.afterCommit
	}
	out.add(to, answer{N: commandSeq, Receipt: true})
}
