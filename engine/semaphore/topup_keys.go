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

// A payment service repeats a webhook for days, and the invoice must be credited once. So a top-up with a key leaves a
// record, in the same batch as the amount. The record belongs to no semaphore, and so outlives a deletion.
//
// A key must go when its amount is lost, or the webhook could not be replayed. EmptyBudgets drops all keys. A leader of
// release 0.11 leaves their records alone when it empties the budgets, but it changes the record emptiedKey. So each
// key is stored with that value, and Load drops the keys that have another.

const (
	// TopUpKeyKept is how long the key of a top-up is remembered, on the leader's clock.
	TopUpKeyKept = 7 * 24 * time.Hour
	// TopUpKeysMax is how many keys of top-ups are remembered. Beyond it, the oldest is forgotten.
	TopUpKeysMax = 20_000
)

// topUpKeys has the keys of recent top-ups.
type topUpKeys struct {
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
	// Emptied is the value that the record emptiedKey had then.
	Emptied time.Duration `json:"e,omitempty"`

	hash string
}

// keyHash returns what identifies t among all top-ups: 128 bits of a hash, in hexadecimal. balance is the shareKey of
// the tenant that t reaches, or of "" for the common budget. The hash is stored, so never change it.
//
// Unlike the key of an acquire, a key may come again with other parameters. One invoice often tops up a daily and a
// monthly quota, and is refunded later, all under its one number. Release 0.11 accepted those calls, so refusing them
// would lose what a customer has paid for.
func (t TopUp) keyHash(balance string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%x %x %d %x", balance, t.Budget, t.Amount, t.Key))
	return hex.EncodeToString(sum[:16])
}

// isRepetition reports whether the key of t is known. A share that looks like a hash can stand for two tenants, and the
// first top-up may have reached either one. See listedShareKey.
func (s *State) isRepetition(semaphore string, t TopUp) bool {
	known := s.topUpKeys.known
	return known[t.keyHash(shareKey(semaphore, t.Share))] || known[t.keyHash(hashedShareKey(semaphore, t.Share))]
}

// addTopUpKey remembers and stores a hash that is not known yet.
func (s *State) addTopUpKey(hash string) {
	key := topUpKey{At: s.now, Emptied: s.ledger.Emptied, hash: hash}
	s.topUpKeys.known[hash] = true
	s.topUpKeys.list = append(s.topUpKeys.list, key)
	s.changes.set(topUpKeyPrefix+hash, s.encoder.Encode(key))
	s.trimTopUpKeys()
}

// trimTopUpKeys drops the keys that are too old or too many, and updates the memory and the alarm of the others.
func (s *State) trimTopUpKeys() {
	keys := &s.topUpKeys
	for len(keys.list) > 0 {
		oldest := keys.list[0]
		if s.now < oldest.At+TopUpKeyKept && len(keys.list) <= TopUpKeysMax {
			s.setAlarm(&keys.expiry, oldest.At+TopUpKeyKept)
			break
		}
		keys.list = keys.list[1:]
		s.dropTopUpKey(oldest)
	}
	keys.memory.Resize(len(keys.list) * topUpKeyBytes)
}

// dropTopUpKey forgets a key that the caller takes out of the list.
func (s *State) dropTopUpKey(key topUpKey) {
	delete(s.topUpKeys.known, key.hash)
	s.changes.set(topUpKeyPrefix+key.hash, "")
}

func (s *State) dropAllTopUpKeys() {
	for _, key := range s.topUpKeys.list {
		s.dropTopUpKey(key)
	}
	s.topUpKeys.list = nil
	s.trimTopUpKeys()
}

// restoreTopUpKeys takes over the records of keys, and reports those that do not decode. It returns the deletions of
// those whose budgets were emptied since.
func (s *State) restoreTopUpKeys(records []Change, report func(key string, err error)) (deletions []Change) {
	keys := &s.topUpKeys
	for _, record := range records {
		key, err := decode[topUpKey](record.Value)
		switch {
		case err != nil:
			report(record.Key, err)
		case key.Emptied != s.ledger.Emptied:
			deletions = append(deletions, Change{Key: record.Key})
		default:
			key.hash = record.Key[len(topUpKeyPrefix):]
			keys.known[key.hash] = true
			keys.list = append(keys.list, key)
		}
	}
	slices.SortFunc(keys.list, func(a, b topUpKey) int { return cmp.Compare(a.At, b.At) })
	return deletions
}
