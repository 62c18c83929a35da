package semaphore

// This file estimates the footprint of a request or a semaphore, which is its size in bytes.

// Estimates of live memory in bytes, over all layers of a server. engine/RATIONALE.md says why it is not measured.
const (
	requestBytes = 1000
	// endedBytes is the size of a request of which only the end is remembered.
	endedBytes = 500
	// wantBytes is added for each semaphore of a request.
	wantBytes = 200
	// waiterBytes is added for a poller between its calls, which keeps its waiter but no call.
	waiterBytes = 384
	// queuedBytes is added for each further queue in which a request waits.
	queuedBytes = 110
	// standInBytes is added to that with Acquire.Any.
	standInBytes = 800
	// callBytes is added while a server waits for the grant, or renews the lease.
	callBytes = 800
	// handlerBytes replaces callBytes for a call with an HTTP connection of its own.
	handlerBytes = 36 << 10
	mapBytes     = 300
	// entryBytes is the size of an entry of a map or a list, without its text.
	entryBytes     = 80
	semaphoreBytes = 1400
	additionsBytes = 1000
	topUpKeyBytes  = 250
)

// Footprint estimates the bytes of a server's memory that the request takes while it waits, or a connection keeps its
// lease.
func (a *Acquire) Footprint() int {
	textBytes := len(a.Key) + len(a.Call.ID) + len(a.Holder.Name) + len(a.Supersede) + len(a.NestedIn)
	n := requestBytes + a.Holder.callFootprint() + 2*textBytes + attributesFootprint(a.Attributes)
	for _, want := range a.Wants {
		n += wantBytes + len(want.Semaphore) + 2*len(want.Note.Reason)
	}
	if a.Any {
		n += standInBytes * (len(a.Wants) - 1)
	}
	n += queuedBytes * (len(a.Wants) - 1)
	return n + costFootprint(a.Cost) + entryBytes*a.rateCount()
}

// overHTTP reports whether the request has an HTTP connection of its own.
func (h *Holder) overHTTP() bool { return h.Via == ViaHTTP || h.Via == ViaHold }

func (h *Holder) callFootprint() int {
	if h.overHTTP() {
		return handlerBytes
	}
	return callBytes
}

func costFootprint(cost map[string]int64) (n int) {
	for name := range cost {
		n += entryBytes + len(name)
	}
	return n
}

func attributesFootprint(attributes map[string]string) int {
	if len(attributes) == 0 {
		return 0
	}
	n := mapBytes
	for name, value := range attributes {
		n += entryBytes + len(name) + len(value)
	}
	return n
}

// footprint estimates the bytes of a request that was granted, or waits without a caller. Texts count twice, since the
// stored record has a copy.
func (r *request) footprint() int {
	if r.lease == nil {
		return endedBytes
	}
	n := requestBytes + 2*(len(r.key.name)+len(r.call.ID)+len(r.lease.Holder.Name)+attributesFootprint(r.attributes))
	for i := range r.lease.Permits {
		p := &r.lease.Permits[i]
		n += wantBytes + len(p.Semaphore) + 2*len(p.Note.Reason) + entryBytes*(len(p.realCost())+len(p.SlotNames))
	}
	if r.lease.Kept {
		n += r.lease.Holder.callFootprint()
	}
	if w := r.waiter; w != nil {
		n += waiterBytes + costFootprint(w.cost) + len(w.nestedIn) + len(w.credential)
		n += queuedBytes * (len(r.semaphores) - 1)
		if w.choice != nil {
			n += (wantBytes + queuedBytes + standInBytes) * (len(w.choice.wants) - 1)
		}
	}
	return n
}

// definitionFootprint estimates the bytes of a semaphore with the definition d. Texts and entries count twice, since
// the stored record has a copy. An entry of TenantBudgets is a map itself, and counts as four entries.
func definitionFootprint(d *Definition) int {
	l := d.LimitsOrNone()
	return semaphoreBytes + 2*(len(d.Description)+len(d.Policy.Config)+len(d.Shadow.Config)) +
		2*entryBytes*(len(l.Budgets)+4*len(l.TenantBudgets)+len(l.TenantOverrides)+len(l.Slots)+len(l.DisabledSlots))
}

// footprint estimates the bytes of a semaphore. If the semaphore only refers to its template's definition, the
// definition does not count, but the semaphore's own token buckets and slots do.
func (sem *semaphore) footprint() int {
	n := 2 * len(sem.name)
	if sem.added != nil {
		n += additionsBytes + 4*entryBytes*len(sem.added.budgets)
	}
	for _, side := range sem.rateHistory {
		n += entryBytes * (1 + len(side.rates))
	}
	if l := sem.def.LimitsOrNone(); sem.version != nil {
		return n + semaphoreBytes + 2*entryBytes*(len(l.Budgets)+len(l.Slots)+len(l.DisabledSlots))
	}
	return n + definitionFootprint(&sem.def)
}
