package definition

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/permitd/permitd/engine/internal/codec"
)

// A template such as "customer-*" can define thousands of semaphores, and a copy of its definition in each would waste
// memory and storage. So this file keeps each definition once, and counts the references to it.

// RecordPrefix and a hash of a shared definition make the key of its record.
const RecordPrefix = "d/"

// Shared is one version of a template's definition, to which the template and its semaphores refer. It outlives an edit
// or the deletion of the template while a semaphore still refers to it. Never change it.
type Shared struct {
	Definition Definition
	Costs      []string // Costs is what CostsOf returns.

	key    string
	refs   int
	stored bool
}

// Store has each Shared once. It is not safe for concurrent use.
type Store struct {
	byKey   map[string]*Shared
	write   func(key, value string)
	encoder codec.Encoder
}

// NewStore returns an empty store that passes changed records to write; "" deletes one.
func NewStore(write func(key, value string)) *Store {
	return &Store{byKey: map[string]*Shared{}, write: write}
}

// CostsOf returns the names of the costs that the budgets of a definition count, sorted.
func CostsOf(d *Definition) (costs []string) {
	for name, b := range d.AllBudgets {
		costs = append(costs, cmp.Or(b.Counts, name))
	}
	slices.Sort(costs)
	return slices.Clone(slices.Compact(costs))
}

// Intern returns the Shared that has this content. The caller must Hold it.
func (s *Store) Intern(d Definition) *Shared {
	hash := sha256.Sum256([]byte(s.encoder.Encode(d)))
	key := fmt.Sprintf("%s%x", RecordPrefix, hash[:16])
	if s.byKey[key] == nil {
		s.byKey[key] = &Shared{Definition: d, Costs: CostsOf(&d), key: key}
	}
	return s.byKey[key]
}

// Hold moves one reference from previous to next, and returns next. Either may be nil. A definition that loses its last
// reference is deleted, with its record.
func (s *Store) Hold(next, previous *Shared) *Shared {
	if next != nil {
		next.refs++
	}
	if previous == nil {
		return next
	}
	previous.refs--
	if previous.refs == 0 {
		delete(s.byKey, previous.key)
		if previous.stored {
			s.write(previous.key, "")
		}
	}
	return next
}

// Key returns what another record keeps to refer to a Shared. The first call writes its record, which must be committed
// no later than that other record.
func (s *Store) Key(shared *Shared) string {
	if !shared.stored {
		shared.stored = true
		s.write(shared.key, s.encoder.Encode(shared.Definition))
	}
	return shared.key
}

// Find returns the Shared with a Key, or nil.
func (s *Store) Find(key string) *Shared { return s.byKey[key] }

// Load adds a stored definition, or returns why it does not decode. Load all records before calling Intern, and call
// DropUnused once Hold has counted all references.
func (s *Store) Load(key, value string) error {
	var d Definition
	if err := codec.Decode([]byte(value), &d); err != nil {
		return err
	}
	if d.Limit < 1 {
		return errors.New("no limit")
	}
	s.byKey[key] = &Shared{Definition: d, Costs: CostsOf(&d), key: key, stored: true}
	return nil
}

// DropUnused deletes the loaded definitions to which nothing refers.
func (s *Store) DropUnused() {
	for key, shared := range s.byKey {
		if shared.refs == 0 {
			delete(s.byKey, key)
			s.write(key, "")
		}
	}
}
