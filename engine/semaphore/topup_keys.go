package semaphore

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/permitd/permitd/engine/internal/overload"
)

// A payment service repeats a webhook for days, and the invoice must be credited once. So a top-up with an idempotency
// key leaves a record, in the same batch as the amount. The record outlives a deletion of the semaphore.
//
// After a loss of data, EmptyBudgets wipes out the amounts. It drops all keys too, so that the webhooks can be
// replayed. Stored data may still have keys from before such a loss, because release 0.11 left their records behind.
// So each key is stored with the time at which the budgets were last emptied, and Load drops the key if that time has
// changed since.

const (
	// TopUpKeyKept is how long the key of a top-up is remembered, on the leader's clock. Texts for users repeat it as
	// "seven days": the manual, the help, the API's and the Go client's comments, and the console.
	TopUpKeyKept = 7 * 24 * time.Hour
	// TopUpKeysMax is how many keys of top-ups are remembered. Beyond it, the oldest is forgotten.
	TopUpKeysMax = 20_000
)

// topUpKeys owns the idempotency keys of recent top-ups.
//
// Invariant: known and list have the same keys, and each key has a stored record.
type topUpKeys struct {
	*clock
	changes *changes
	budgets *budgets

	// known has the hash of each key in list.
	known map[string]bool
	// list has the oldest key first.
	list   []topUpKey
	memory overload.Charge
	expiry alarm
}

// topUpKey is the record of a key.
type topUpKey struct {
	// At is when the top-up was applied.
	At time.Duration `json:"t"`
	// Emptied is when the budgets were last emptied before the top-up, or 0.
	Emptied time.Duration `json:"e,omitempty"`

	hash string
}

// keyHash returns what identifies t among all top-ups: 128 bits of a hash, in hexadecimal. balance is the tenantKey of
// the tenant that t reaches, or of "" for the common budget. The hash is stored, so never change it.
//
// Unlike the key of an acquire, a key may come again with other parameters. One invoice often tops up a daily and a
// monthly quota, and is refunded later, all under its one number. Refusing those calls would lose what a customer has
// paid for.
func (t TopUp) keyHash(balance string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%x %x %d %x", balance, t.Budget, t.Amount, t.Key))
	return hex.EncodeToString(sum[:16])
}

// has reports whether t was applied before. If t.Tenant looks like a hash, it can be a tenant's real name or
// the hash of a long name (see listedTenantKey). The first top-up may have reached either tenant, so both are checked.
func (ks *topUpKeys) has(semaphore string, t TopUp) bool {
	known := ks.known
	return known[t.keyHash(tenantKey(semaphore, t.Tenant))] || known[t.keyHash(hashedTenantKey(semaphore, t.Tenant))]
}

// remember remembers and stores a hash that is not known yet.
func (ks *topUpKeys) remember(hash string) {
	key := topUpKey{At: ks.now, Emptied: ks.budgets.ledger.Emptied, hash: hash}
	ks.known[hash] = true
	ks.list = append(ks.list, key)
	ks.changes.set(topUpKeyPrefix+hash, ks.changes.encoder.Encode(key))
	ks.trim()
}

// storeAgain must follow a change of the ledger's Emptied that keeps the keys. Otherwise Load would drop them. A
// separate mark of the refill would spare these writes, but a leader that ignores it would start new names empty again.
func (ks *topUpKeys) storeAgain() {
	for i := range ks.list {
		key := &ks.list[i]
		key.Emptied = ks.budgets.ledger.Emptied
		ks.changes.set(topUpKeyPrefix+key.hash, ks.changes.encoder.Encode(key))
	}
}

// trim drops the keys that are too old or too many, sets the alarm for the next expiry, and updates the count
// of memory.
func (ks *topUpKeys) trim() {
	for len(ks.list) > 0 {
		oldest := ks.list[0]
		if ks.now < oldest.At+TopUpKeyKept && len(ks.list) <= TopUpKeysMax {
			ks.setAlarm(&ks.expiry, oldest.At+TopUpKeyKept)
			break
		}
		ks.list = ks.list[1:]
		ks.discard(oldest)
	}
	ks.memory.Resize(len(ks.list) * topUpKeyBytes)
}

// discard forgets a key that the caller takes out of the list.
func (ks *topUpKeys) discard(key topUpKey) {
	delete(ks.known, key.hash)
	ks.changes.set(topUpKeyPrefix+key.hash, "")
}

func (ks *topUpKeys) discardAll() {
	for _, key := range ks.list {
		ks.discard(key)
	}
	ks.list = nil
	ks.trim()
}

// restore loads the stored keys for a new leader, and calls report for each record that does not decode. It
// skips the keys from before the budgets were last emptied, and returns the changes that delete their records.
func (ks *topUpKeys) restore(records []Change, report func(key string, err error)) (deletions []Change) {
	for _, record := range records {
		key, err := decode[topUpKey](record.Value)
		switch {
		case err != nil:
			report(record.Key, err)
		case key.Emptied != ks.budgets.ledger.Emptied:
			deletions = append(deletions, Change{Key: record.Key})
		default:
			key.hash = record.Key[len(topUpKeyPrefix):]
			ks.known[key.hash] = true
			ks.list = append(ks.list, key)
		}
	}
	slices.SortFunc(ks.list, func(a, b topUpKey) int { return cmp.Compare(a.At, b.At) })
	return deletions
}
