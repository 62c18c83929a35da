package semaphore

import (
	"cmp"
	"errors"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/permitd/permitd/engine/internal/codec"
)

// This file has the record of a lease. A stored field must be both written by set and read by decoded or restoreLease.

// leaseRecord is the stored form of a request that was granted or has ended. leaseRecord.set shows which field of Lease
// or request each field stores.
type leaseRecord struct {
	Permits []permitsRecord `json:"p,omitempty"`
	Fence   int64           `json:"f,omitempty"`
	Holder  Holder          `json:"h,omitzero"`
	TTL     time.Duration   `json:"t,omitempty"`
	Granted time.Duration   `json:"g,omitempty"`
	End     time.Duration   `json:"e,omitempty"`
	Attach  int             `json:"a,omitempty"`
	Final   bool            `json:"l,omitempty"`
	Kept    bool            `json:"q,omitempty"`
	Policy  Version         `json:"v,omitzero"`
	Tenant  string          `json:"w,omitempty"`
	Group   string          `json:"s,omitempty"`
	// Arrival is stored only with Group.
	Arrival time.Duration `json:"j,omitempty"`

	Key string `json:"k,omitempty"`
	// Principal is the qualified user of the key.
	Principal string `json:"u,omitempty"`
	// Fingerprint hashes the parameters that a retry with the same Key must repeat (request_fingerprint.go).
	Fingerprint uint64        `json:"i,omitempty"`
	How         string        `json:"x,omitempty"`
	Reason      string        `json:"y,omitempty"`
	EndedAt     time.Duration `json:"z,omitempty"`

	Caller        string            `json:"c,omitempty"` // Caller is left out if it equals the ID.
	FormerCallers []string          `json:"o,omitempty"`
	Attributes    map[string]string `json:"b,omitempty"`
	Waited        time.Duration     `json:"d,omitempty"`
	Revocable     bool              `json:"m,omitempty"`
	Revoked       bool              `json:"r,omitempty"`
	RevokeReason  string            `json:"n,omitempty"`

	AwaitsUsage bool `json:"au,omitempty"`
	// Date is request.grantDate.
	Date       int64 `json:"da,omitempty"`
	FirstFence int64 `json:"ff,omitempty"`

	Call       string `json:"ca,omitempty"` // Call is left out if it equals the Key.
	Attempt    uint32 `json:"at,omitempty"`
	MayBeInUse bool   `json:"he,omitempty"`

	Exclusive      bool          `json:"ex,omitempty"`
	Disconnected   bool          `json:"dc,omitempty"`
	OverLimit      bool          `json:"ov,omitempty"`
	Uncollected    bool          `json:"uc,omitempty"`
	PromisedEnd    time.Duration `json:"pe,omitempty"`
	DisplacedCalls []string      `json:"fc,omitempty"`
}

type permitsRecord struct {
	Semaphore string `json:"s"`
	Requested int    `json:"r"`
	Weight    int    `json:"w"`
	Slots     Slots  `json:"n"`
	Cooling   Slots  `json:"c,omitempty"`

	SlotNames []string         `json:"m,omitempty"`
	Cost      map[string]int64 `json:"o,omitempty"`
	// Tenant is empty for the first semaphore, whose tenant is in leaseRecord.Tenant.
	Tenant string     `json:"h,omitempty"`
	Note   PolicyNote `json:"p,omitzero"`

	Unpaid map[string]int64 `json:"u,omitempty"`
	// Uncounted is missing in the records of release 0.22, whose permits therefore count against an added limit.
	Uncounted bool `json:"x,omitempty"`
}

func (record *leaseRecord) check() error {
	unknownEnding := record.How != "" && !slices.Contains(endings, record.How)
	heldWithoutPermits := record.How == "" && len(record.Permits) == 0
	wrongWeight := slices.ContainsFunc(record.Permits, func(p permitsRecord) bool { return p.Slots.Len() != p.Weight })
	if unknownEnding || heldWithoutPermits || wrongWeight {
		return errors.New("its fields contradict each other")
	}
	return nil
}

// set overwrites record with the stored fields of r.
func (record *leaseRecord) set(r *request) {
	permits := record.Permits[:0]
	*record = leaseRecord{
		Key:         r.key.name,
		Principal:   r.key.user,
		Fingerprint: r.fingerprint,
		How:         r.endCause,
		Reason:      r.endReason,
		EndedAt:     r.endedAt,
	}
	if r.latestAcquireID != r.id {
		record.Caller = r.latestAcquireID
	}
	record.Attempt = r.call.Attempt
	record.MayBeInUse = r.mayBeInUse && r.call.ID != ""
	if !r.keyIsCallID() {
		record.Call = r.call.ID
	}
	l := r.lease
	if l == nil {
		return
	}
	record.Fence = l.Fence
	record.FirstFence = l.FirstFence
	record.Holder = l.Holder
	record.TTL = l.TTL
	record.Granted = l.Granted
	record.End = l.End
	record.PromisedEnd = r.promisedEnd
	record.Attach = l.Attach
	record.Final = l.Final
	record.Kept = l.Kept
	record.Policy = l.Policy
	record.Waited = l.Waited
	record.Revoked = l.Revoked
	record.RevokeReason = l.RevokeReason
	record.FormerCallers = r.formerAcquireIDs
	record.DisplacedCalls = r.displacedCalls
	record.Attributes = r.attributes
	record.Revocable = r.revocable
	record.OverLimit = l.OverLimit
	record.Uncollected = l.Uncollected
	record.AwaitsUsage = r.awaitsUsage
	record.Date = r.grantDate
	record.Exclusive = r.exclusiveKey.on
	record.Disconnected = r.exclusiveKey.disconnected
	if r.group != nil && r.state == stateHeld {
		record.Group = r.group.name
		record.Arrival = r.arrival
	}
	for i, p := range l.Permits {
		stored := permitsRecord{
			Semaphore: p.Semaphore,
			Requested: p.Requested,
			Weight:    p.Weight,
			Slots:     p.Slots,
			SlotNames: p.SlotNames,
			Cost:      p.Cost,
			Tenant:    p.Tenant,
			Note:      p.Note,
			Unpaid:    p.Unpaid,
			Uncounted: p.Uncounted,
		}
		if r.cooling != nil {
			stored.Cooling = r.cooling[i]
		}
		permits = append(permits, stored)
	}
	record.Tenant = permits[0].Tenant
	permits[0].Tenant = ""
	record.Permits = permits
}

// decodedLease is a request that is not part of a state yet.
type decodedLease struct {
	r           *request
	fence       int64
	user, group string
	err         error
}

// decodeLeases decodes the records on all cores, because nothing can be granted until it is done.
func decodeLeases(records []Change) []decodedLease {
	decoded := make([]decodedLease, len(records))
	size := max(itemsPerSlice, len(records)/runtime.GOMAXPROCS(0)+1)
	var work sync.WaitGroup
	for first := 0; first < len(records); first += size {
		work.Go(func() {
			var record leaseRecord // All iterations share record and text, which saves allocations.
			var text []byte
			for i := first; i < min(first+size, len(records)); i++ {
				clear(record.Permits)
				record = leaseRecord{Permits: record.Permits[:0]}
				text = append(text[:0], records[i].Value...)
				decoded[i].err = cmp.Or(codec.Decode(text, &record), record.check())
				if decoded[i].err == nil {
					decoded[i] = record.decoded(records[i].Key[len(leasePrefix):])
				}
			}
		})
	}
	work.Wait()
	return decoded
}

// decoded builds the request that a record describes. It does not touch the State, so any goroutine may call it.
func (record *leaseRecord) decoded(id string) decodedLease {
	r := allocateRequest(sharedRequest{
		arrival:          record.Arrival,
		attributes:       record.Attributes,
		id:               id,
		latestAcquireID:  cmp.Or(record.Caller, id),
		formerAcquireIDs: record.FormerCallers,
		displacedCalls:   record.DisplacedCalls,
		key:              key{record.Principal, record.Key},
		fingerprint:      record.Fingerprint,
		endCause:         record.How,
		endReason:        record.Reason,
		endedAt:          record.EndedAt,
	})
	r.state = stateHeld
	r.revocable = record.Revocable
	r.written = true
	r.mayBeInUse = record.Attach > 1 // MayBeInUse is stored only with a Call. Without one, any move counts.
	if record.Attempt > 0 {
		r.call = Call{cmp.Or(record.Call, record.Key), record.Attempt}
		r.mayBeInUse = record.MayBeInUse
	}
	if record.How != "" { // How is the cause of the lease's end.
		r.state = stateEnded
	}
	if len(record.Permits) > 0 {
		r.restoreLease(record)
	}
	user, _, _ := strings.Cut(record.Principal, "\n") // See Holder.qualifiedUser.
	return decodedLease{r: r, fence: record.Fence, user: cmp.Or(record.Holder.Principal, user), group: record.Group}
}

// restoreLease gives r its lease, and its cooling slots, which were released but are still blocked by MinHold.
func (r *request) restoreLease(record *leaseRecord) {
	r.lease = &Lease{
		ID:           r.id,
		Fence:        record.Fence,
		FirstFence:   record.FirstFence,
		Holder:       record.Holder,
		TTL:          record.TTL,
		Granted:      record.Granted,
		End:          record.End,
		Waited:       record.Waited,
		Attach:       record.Attach,
		Final:        record.Final,
		Kept:         record.Kept,
		Policy:       record.Policy,
		Revoked:      record.Revoked,
		RevokeReason: record.RevokeReason,
		OverLimit:    record.OverLimit,
		Uncollected:  record.Uncollected,
	}
	if record.Uncollected && record.Caller == r.id+"?" { // Releases up to 0.22 stored this in place of no Caller.
		r.latestAcquireID = r.id
	}
	r.awaitsUsage = record.AwaitsUsage
	r.grantDate = record.Date
	r.promisedEnd = record.PromisedEnd
	record.Permits[0].Tenant = record.Tenant
	r.exclusiveKey = exclusiveKey{on: record.Exclusive, disconnected: record.Disconnected}
	r.semaphores = make([]*semaphore, len(record.Permits))
	for i, p := range record.Permits {
		r.lease.Permits = append(r.lease.Permits, Permits{
			Semaphore: p.Semaphore,
			Requested: p.Requested,
			Weight:    p.Weight,
			Slots:     p.Slots,
			SlotNames: p.SlotNames,
			Cost:      p.Cost,
			Tenant:    p.Tenant,
			Note:      p.Note,
			Unpaid:    p.Unpaid,
			Uncounted: p.Uncounted,
		})
		if len(p.Cooling) > 0 {
			if r.cooling == nil {
				r.cooling = make([]Slots, len(record.Permits))
			}
			r.cooling[i] = p.Cooling
		}
	}
}
