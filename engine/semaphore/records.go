package semaphore

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
	"github.com/permitd/permitd/engine/internal/codec"
	"github.com/permitd/permitd/engine/internal/definition"
	"github.com/permitd/permitd/engine/internal/storage"
	"github.com/permitd/permitd/engine/internal/tombstone"
)

// A new leader must know every lease and definition of the last one. This file has their records, the keys and
// values that the nodes store, and state_load.go reads them back. Whoever changes a stored field marks its owner dirty,
// as with markLeaseDirty. Take then encodes each dirty record once, however often it has changed.
//
// A record that an earlier release wrote lacks the later fields, so the zero value of each must be safe. Package
// storage has the history, and says how to add a field. The decoder ignores the case of keys, so a new key must differ
// from the old ones by more than case.

// These are the keys of the records. The queues are not stored (queues_failover.go). Packages tombstone, budget and
// definition write further records.
const (
	// semaphorePrefix is followed by the semaphore's name.
	semaphorePrefix = "s/"
	// leasePrefix is followed by the lease's ID. An ended lease keeps its record while retries need more than a
	// tombstone (request_index_ended.go), or while its permits cool until MinHold is over (state_lease_end.go).
	leasePrefix = "l/"
	fenceKey    = storage.FenceKey
	// longestKey has the longest TTL of any lease in milliseconds, which is how long grants must pause after a loss of
	// data. During that pause, it includes the leases that were lost.
	longestKey = "longest"

	// usagePrefix is followed by the name of a semaphore that has a usageRecord.
	usagePrefix = "u/"
	// templatePrefix is followed by the template's pattern.
	templatePrefix = "t/"
	// emptiedKey has the time of State.EmptyBudgets, in nanoseconds on the leader's clock.
	emptiedKey = "emptied"
	// formerAmountsKey has catalog.formerAmounts.
	formerAmountsKey = "amounts"
	// topUpKeyPrefix is followed by TopUp.keyHash.
	topUpKeyPrefix = "k/"
)

// semaphoreRecord is the stored form of a semaphore. The types semaphore and failoverState explain its fields.
type semaphoreRecord struct {
	// Definition has only Paused and Pause if Shared is set.
	Definition   Definition `json:"d,omitzero"`
	Rev          int64      `json:"r"`
	Declared     bool       `json:"o,omitempty"`
	ChangedAt    time.Time  `json:"t,omitzero"`
	ChangedBy    string     `json:"b,omitempty"`
	WaitedLately bool       `json:"l,omitempty"`
	Template     string     `json:"p,omitempty"`
	// SlotNames has the name of each slot, by its number.
	SlotNames    []string `json:"n,omitempty"`
	Creator      string   `json:"c,omitempty"`
	CreatorRealm string   `json:"cr,omitempty"`
	// OwnPause repeats Definition.Paused if that overrides the template.
	OwnPause *bool `json:"z,omitempty"`
	// Shared is the key of the record with the template's definition.
	Shared     string       `json:"f,omitempty"`
	Promotions []*promotion `json:"j,omitempty"`
	// Undeclared is set, in place of ChangedAt and ChangedBy, while the semaphore is undeclared.
	Undeclared *undeclaredRecord `json:"ud,omitempty"`
	// Named is what requests have added to Definition. The usageRecord has the buckets of its rates.
	Named *Named `json:"na,omitempty"`
	// LimitAddedBy says that the limit in Definition, which callers define, is an addition, and has its owner. It is
	// missing in the records of release 0.23, whose limits therefore bind every request.
	LimitAddedBy *string `json:"la,omitzero"`
	// PerUser says that the name ends in the ID of a user. See NameKind.
	PerUser bool `json:"pu,omitempty"`
}

func (record *semaphoreRecord) check() error {
	if record.Definition.Limit < 1 && record.Shared == "" {
		return errors.New("no limit")
	}
	if slices.Contains(record.Promotions, nil) {
		return errors.New("an empty promotion")
	}
	if n := record.Named; n != nil && slices.ContainsFunc(n.Rates, func(b Budget) bool { return !budget.IsPlainRate(b) }) {
		return errors.New("an invalid added rate")
	}
	return nil
}

// origin returns originTemplate for an orphan too, since the next sweep of the templates finds those again.
func (record *semaphoreRecord) origin() origin {
	switch {
	case record.Declared:
		return originDeclared
	case record.Template != "":
		return originTemplate
	case record.Undeclared != nil:
		return originUndeclared
	}
	return originCallers
}

// undeclaredRecord says when a semaphore was undeclared, and by whom.
type undeclaredRecord struct {
	At time.Time `json:"t,omitzero"`
	By string    `json:"b,omitempty"`
}

// usageRecord is the part of a semaphore that changes with its use. It is a separate record, so that a grant does not
// write the definition again.
type usageRecord struct {
	budget.Record
	// Idle has the free named slots, in the order in which they are handed out.
	Idle []int `json:"i,omitempty"`
	// Lost is the Unix time of a loss of data that emptied the budgets, or 0.
	Lost int64 `json:"l,omitempty"`
	// Unpaid is semaphore.unpaidFence.
	Unpaid int64 `json:"p,omitempty"`
	// Waiters counts the waiters that the next leader must wait for (queues_failover.go).
	Waiters longWaiters `json:"w,omitzero"`
}

// ErrDamaged is wrapped by errors about records that do not decode.
var ErrDamaged = errors.New("damaged record")

func damaged(key string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w %q: %w", ErrDamaged, key, err)
}

// decode decodes a record, and validates it if its type has a check method.
func decode[T any](value string) (record T, err error) {
	err = codec.Decode([]byte(value), &record)
	if c, ok := any(&record).(interface{ check() error }); ok && err == nil {
		err = c.check()
	}
	return record, err
}

// keyPrefix returns a key up to and including its first slash, or "" if it has none.
func keyPrefix(key string) string { return key[:strings.IndexByte(key, '/')+1] }

// CheckRecord returns an error that wraps ErrDamaged if Load could not decode a record. Keys that Load ignores pass.
func CheckRecord(key, value string) (err error) {
	switch cmp.Or(keyPrefix(key), key) {
	case semaphorePrefix:
		_, err = decode[semaphoreRecord](value)
	case leasePrefix:
		_, err = decode[leaseRecord](value)
	case usagePrefix:
		_, err = decode[usageRecord](value)
	case budget.RecordPrefix:
		err = budget.CheckRecord(value)
	case definition.RecordPrefix:
		err = definition.NewVersions(nil).Load(key, value)
	case templatePrefix:
		_, err = decode[Template](value)
	case topUpKeyPrefix:
		_, err = decode[topUpKey](value)
	case formerAmountsKey:
		_, err = decode[formerAmounts](value)
	case tombstone.RecordPrefix:
		err = tombstone.CheckRecord(value, len(endings))
	case revisionPrefix, fenceKey, longestKey, emptiedKey, budget.DateKey:
		_, err = strconv.ParseInt(value, 10, 64)
	}
	return damaged(key, err)
}
