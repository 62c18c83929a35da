package format1

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/permitd/permitd/engine/semaphore"
)

// This file turns the state that was read from nodes of storage format 1 into the records of format 2, for an upgrade.
// The new state's clock begins at 0, so a time in the past is negative.
//
// Both formats are frozen, so this file spells them out and shares no record type with the engine. A struct is read
// from format 1 by its json names, and written to format 2 by its cbor names.

type semaphoreRecord struct {
	Definition definition `json:"definition" cbor:"d"`
	Rev        int64      `json:"rev" cbor:"r"`
	Declared   bool       `json:"declared" cbor:"o,omitempty"`
	ChangedAt  string     `json:"changed_at" cbor:"t,omitempty"`
	ChangedBy  string     `json:"changed_by" cbor:"b,omitempty"`
}

type definition struct {
	Limit        int           `cbor:"limit"`
	TTL          time.Duration `cbor:"ttl"`
	TTLMax       time.Duration `cbor:"ttl_max"`
	MaxWaiters   int           `cbor:"max_waiters"`
	MinHold      time.Duration `cbor:"min_hold,omitempty"`
	HoldMax      time.Duration `cbor:"hold_max,omitempty"`
	PriorityStep time.Duration `cbor:"priority_step,omitempty"`
	Paused       bool          `cbor:"paused,omitempty"`
	Description  string        `cbor:"description,omitempty"`
	Policy       *binding      `cbor:"policy,omitempty"`
	Shadow       *binding      `cbor:"shadow,omitempty"`
}

type binding struct {
	Policy    string        `cbor:"name"`
	Config    string        `cbor:"config,omitempty"`
	OnFault   string        `cbor:"on_fault,omitempty"`
	Timeout   time.Duration `cbor:"timeout,omitempty"`
	Isolation string        `cbor:"isolation,omitempty"`
	Mode      string        `cbor:"-"`
}

type leaseInfo struct {
	Holder    string        `json:"h" cbor:"name,omitempty"`
	Principal string        `json:"p" cbor:"principal,omitempty"`
	Address   string        `json:"a" cbor:"address,omitempty"`
	Via       string        `json:"v" cbor:"via,omitempty"`
	Requested int           `json:"r" cbor:"-"`
	TTL       time.Duration `json:"t" cbor:"-"`
	Policy    string        `json:"n" cbor:"-"`
}

type leaseRecord struct {
	Permits []permitsRecord   `cbor:"p"`
	Fence   int64             `cbor:"f"`
	Holder  leaseInfo         `cbor:"h"`
	TTL     time.Duration     `cbor:"t"`
	Granted time.Duration     `cbor:"g"`
	End     time.Duration     `cbor:"e"`
	Attach  int               `cbor:"a"`
	Policy  map[string]string `cbor:"v,omitempty"`
	Ended   string            `cbor:"x,omitempty"`
}

type permitsRecord struct {
	Semaphore string `cbor:"s"`
	Requested int    `cbor:"r"`
	Weight    int    `cbor:"w"`
	Slots     []span `cbor:"n"`
	Cooling   []span `cbor:"c,omitempty"`
}

type span struct {
	First int `cbor:"f"`
	Last  int `cbor:"l"`
}

// modulePieceBytes limits a stored piece of a module.
const modulePieceBytes = 256 << 10

type slot struct {
	semaphore string
	number    int
}

// converter fills a State from a snapshot.
type converter struct {
	*State
	from        *snapshot
	definitions map[string]definition
	taken       map[slot]bool
}

// convert returns the records of format 2 for a snapshot that was merged from those of the nodes.
func convert(from *snapshot) (*State, error) {
	state := &State{Records: map[string]string{}, Pause: from.pause, PauseReason: from.pauseReason}
	for _, l := range from.leases {
		from.fence = max(from.fence, l.fence)
	}
	c := &converter{State: state, from: from, definitions: map[string]definition{}, taken: map[slot]bool{}}
	if err := errors.Join(c.addSemaphores(), c.addLeases(), c.addCooling(), c.addPolicies()); err != nil {
		return nil, err
	}
	state.Records["fence"] = strconv.FormatInt(from.fence, 10)
	state.Records["longest"] = strconv.FormatInt(from.longestTTL.Milliseconds(), 10)
	if secret := from.values["secret"].data; secret != "" {
		state.Records["secret"] = secret // it has signed the lease strings that holders have
	}
	if state.Pause > 0 {
		state.Records["rests"] = strconv.FormatInt(state.Pause.Milliseconds(), 10)
	}
	return state, nil
}

func (c *converter) put(key string, record any) error {
	encoded, err := cbor.Marshal(record)
	c.Records[key] = string(encoded)
	return err
}

func (c *converter) addSemaphores() error {
	for name, r := range c.from.definitions {
		if r.deleted || r.data == "" {
			continue
		}
		var record semaphoreRecord
		d := &record.Definition
		if json.Unmarshal([]byte(r.data), &record) != nil || d.Limit < 1 {
			return fmt.Errorf("the definition of %q is damaged", name)
		}
		if d.Policy != nil && d.Policy.Mode == "shadow" {
			d.Policy, d.Shadow = nil, d.Policy
		}
		if d.PriorityStep == semaphore.PriorityStep {
			d.PriorityStep = 0
		}
		if err := c.put("s/"+name, record); err != nil {
			return err
		}
		c.definitions[name] = *d
		c.Semaphores++
	}
	return nil
}

func (c *converter) addLeases() error {
	c.assignSlots(c.from.leases)
	fences := map[int64]bool{}
	for _, l := range c.from.leases {
		d, defined := c.definitions[l.semaphore]
		if !defined {
			continue // deleting a semaphore has ended its leases
		}
		// Format 1 counted fences per semaphore, and now a fence identifies a lease. Raising that of a live lease keeps
		// the order on its slots.
		if fences[l.fence] {
			c.from.fence++
			l.fence = c.from.fence
		}
		fences[l.fence] = true
		var info leaseInfo
		if json.Unmarshal([]byte(l.info), &info) != nil {
			info = leaseInfo{Holder: l.info} // as the old release showed it
		}
		record := leaseRecord{
			Permits: []permitsRecord{{
				Semaphore: l.semaphore,
				Requested: cmp.Or(info.Requested, len(l.slots)),
				Weight:    len(l.slots),
				Slots:     spans(l.slots),
			}},
			Fence:   l.fence,
			Holder:  info,
			Granted: -max(l.age, 0),
			TTL:     semaphore.Never,
			End:     semaphore.Never,
			Attach:  1,
		}
		if l.left != semaphore.Never { // The lease has a TTL, of which l.left remains.
			record.TTL = info.TTL
			record.End = l.left
			if info.TTL <= 0 || info.TTL > semaphore.TTLMaxMax { // a request for ttl=0 that was never confirmed
				record.TTL = d.TTL
			}
		}
		if info.Policy != "" {
			record.Policy = map[string]string{"name": info.Policy}
		}
		if err := c.put("l/"+l.id, record); err != nil {
			return err
		}
		c.Leases++
	}
	return nil
}

// assignSlots gives each slot to the first lease that has it. Two leases have the same slot only if nodes lost data.
// Either may then be the real one, so the second gets a free slot instead, and keeps its weight.
func (c *converter) assignSlots(leases []lease) {
	weights := make([]int, len(leases))
	for i, l := range leases {
		weights[i] = len(l.slots)
		leases[i].slots = c.take(l.semaphore, l.slots...)
	}
	for i := range leases {
		l := &leases[i]
		for n := 0; len(l.slots) < weights[i]; n++ {
			l.slots = append(l.slots, c.take(l.semaphore, n)...)
		}
		slices.Sort(l.slots)
	}
}

// take marks slots as taken, and returns those that were free.
func (c *converter) take(name string, slots ...int) (free []int) {
	for _, n := range slots {
		if !c.taken[slot{name, n}] {
			c.taken[slot{name, n}] = true
			free = append(free, n)
		}
	}
	return free
}

// addCooling converts the cooling permits: those that were released, but that min_hold still keeps from others. Format
// 2 stores them as released leases. The engine frees those in the order of their fences, so they get the fences 1, 2, …
// in the order in which they become free. Real fences are timestamps, so small numbers are unused.
func (c *converter) addCooling() error {
	slices.SortFunc(c.from.cooling, func(a, b lease) int { return cmp.Compare(a.left, b.left) })
	for i, l := range slices.Backward(c.from.cooling) {
		d, defined := c.definitions[l.semaphore]
		slots := c.take(l.semaphore, l.slots...)
		if !defined || l.left <= 0 || len(slots) == 0 {
			continue
		}
		record := leaseRecord{
			Permits: []permitsRecord{{
				Semaphore: l.semaphore,
				Requested: len(slots),
				Weight:    len(slots),
				Slots:     spans(slots),
				Cooling:   spans(slots),
			}},
			Fence:   int64(i + 1),
			TTL:     d.TTL,
			Granted: min(l.left-d.MinHold, 0), // min_hold counts from the grant, and must end in l.left.
			Ended:   "released",
		}
		if err := c.put(fmt.Sprintf("l/%s-%d", l.id, i), record); err != nil {
			return err
		}
	}
	return nil
}

// spans joins ascending slots into ranges: 0, 1, 2 and 7 become 0-2 and 7-7.
func spans(slots []int) (list []span) {
	for _, n := range slots {
		if last := len(list) - 1; last >= 0 && list[last].Last == n-1 {
			list[last].Last = n
		} else {
			list = append(list, span{n, n})
		}
	}
	return list
}

type policyRecord struct {
	Rev int64 `json:"rev"`
	// Report describes the first version. In format 2, each version has these fields.
	Report   map[string]any   `json:"report,omitempty"`
	Versions []map[string]any `json:"versions"`
}

func (c *converter) addPolicies() error {
	data := c.from.values["policies"].data
	if data == "" {
		return nil
	}
	var envelope struct{ Value []byte }
	var index struct {
		Rev      int64
		Policies map[string]policyRecord
	}
	if json.Unmarshal([]byte(data), &envelope) != nil || json.Unmarshal(envelope.Value, &index) != nil {
		return errors.New("the list of policies is damaged")
	}
	c.Records["policy/"] = strconv.FormatInt(index.Rev, 10)
	for name, old := range index.Policies {
		policy := policyRecord{Rev: old.Rev}
		for i, v := range old.Versions {
			sum, _ := v["sha256"].(string)
			module, found := c.from.modules[sum]
			if !found && i == 0 {
				return fmt.Errorf(
					"the module %s of the policy %q is missing or damaged: upload it again with the old release",
					sum, name)
			} else if !found {
				continue // the old release did not copy earlier versions to a node that had lost them
			}
			v["abi"] = 1
			v["size"] = len(module)
			if i == 0 {
				maps.Copy(v, old.Report)
			}
			policy.Versions = append(policy.Versions, v)
			for at := 0; at < len(module); at += modulePieceBytes {
				key := fmt.Sprintf("module/%s/%03d", sum, at/modulePieceBytes)
				c.Records[key] = module[at:min(at+modulePieceBytes, len(module))]
			}
		}
		encoded, err := json.Marshal(policy)
		if err != nil {
			return err
		}
		c.Records["policy/"+name] = string(encoded)
		c.Policies++
	}
	return nil
}

// addModule files a module under the sum of what was read, so a damaged copy is never found.
func (s *snapshot) addModule(module []byte) {
	s.modules[fmt.Sprintf("%x", sha256.Sum256(module))] = string(module)
}
