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
// memory and storage. So this file keeps each definition once, and counts the references to it. A record refers to a
// definition by its hash. With the template's pattern, an edit or a deletion would take away the definition under which
// leases and balances were stored.

// RecordPrefix and a hash of a shared definition make the key of its record.
const RecordPrefix = "d/"

// Version is one version of a template's definition, to which the template and its semaphores refer. It outlives an
// edit or the deletion of the template while a semaphore still refers to it. Never change it.
type Version struct {
	Definition Definition
	Costs      []string // Costs is what CostsOf returns.

	key    string
	refs   int
	stored bool
}

// Versions has each Version once. It is not safe for concurrent use.
type Versions struct {
	byKey   map[string]*Version
	write   func(key, value string)
	encoder codec.Encoder
}

// NewVersions returns an empty set that passes changed records to write; "" deletes one.
func NewVersions(write func(key, value string)) *Versions {
	return &Versions{byKey: map[string]*Version{}, write: write}
}

// CostsOf returns the names of the costs that the budgets of a definition count, sorted.
func CostsOf(d *Definition) (costs []string) {
	for name, b := range d.AllBudgets {
		costs = append(costs, cmp.Or(b.Counts, name))
	}
	slices.Sort(costs)
	return slices.Clone(slices.Compact(costs))
}

// Intern returns the Version that has this content. The caller must Hold it.
func (vs *Versions) Intern(d Definition) *Version {
	hash := sha256.Sum256([]byte(vs.encoder.Encode(d)))
	key := fmt.Sprintf("%s%x", RecordPrefix, hash[:16])
	if vs.byKey[key] == nil {
		vs.byKey[key] = &Version{Definition: d, Costs: CostsOf(&d), key: key}
	}
	return vs.byKey[key]
}

// Hold moves one reference from previous to next, and returns next. Either may be nil. A definition that loses its last
// reference is deleted, with its record.
func (vs *Versions) Hold(next, previous *Version) *Version {
	if next != nil {
		next.refs++
	}
	if previous == nil {
		return next
	}
	previous.refs--
	if previous.refs == 0 {
		delete(vs.byKey, previous.key)
		if previous.stored {
			vs.write(previous.key, "")
		}
	}
	return next
}

// Key returns what another record keeps to refer to a Version. The first call writes its record, which must be
// committed no later than that other record.
func (vs *Versions) Key(version *Version) string {
	if !version.stored {
		version.stored = true
		vs.write(version.key, vs.encoder.Encode(version.Definition))
	}
	return version.key
}

// Find returns the Version with a Key, or nil.
func (vs *Versions) Find(key string) *Version { return vs.byKey[key] }

// Load adds a stored definition, or returns why it does not decode. Load all records before calling Intern, and call
// DropUnused once Hold has counted all references.
func (vs *Versions) Load(key, value string) error {
	var d Definition
	if err := codec.Decode([]byte(value), &d); err != nil {
		return err
	}
	if d.Limit < 1 {
		return errors.New("no limit")
	}
	vs.byKey[key] = &Version{Definition: d, Costs: CostsOf(&d), key: key, stored: true}
	return nil
}

// DropUnused deletes the loaded definitions to which nothing refers.
func (vs *Versions) DropUnused() {
	for key, version := range vs.byKey {
		if version.refs == 0 {
			delete(vs.byKey, key)
			vs.write(key, "")
		}
	}
}
