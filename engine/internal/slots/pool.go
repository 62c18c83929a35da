package slots

import (
	"slices"
	"strconv"
)

// Pool decides which slots a lease gets: the lowest numbers, or the names that were idle longest, and never disabled
// ones.
//
// Each slot is in exactly one of three states:
//
//	free     Take may hand it out.
//	taken    It is held or cooling. The pool has no set for these: they are the slots that are in neither of the others.
//	parked   It would be free, but it is disabled.
//
// Take makes a free slot taken. Put makes a taken slot free, or parked if it is disabled. So a slot that is disabled
// while it is held stays with its holder, and is parked afterwards.
//
// Leases hold numbers, also where slots have names. A name keeps its number while it is listed or held, so no edit of
// the list gives it two holders. Say the definition lists a, b and c, and a lease holds a, which is 0. If the list
// becomes b, c and d, then d gets the number 3, and 0 remains a.
type Pool struct {
	// The state of each slot. The slots beyond the limit are free too, without end.
	free   freeSlots
	parked Slots

	// What the definition says. Only Define changes these two.
	disabled Slots // disabled has the slots that are not handed out again. Each is parked or taken.
	listed   Slots // listed has the numbers of the definition's names. It is empty if the slots have no names.

	// The caller stores these two, which only slots with names need. To load a pool, set them, Hold what is taken, and
	// then call Define.
	Names []string // Names has the name of each number, or "".
	Idle  []int    // Idle is the order in which Take hands out the slots that are listed and free.
}

// NewPool returns a pool in which all slots are free.
func NewPool() Pool { return Pool{free: everySlot()} }

// Named reports whether the slots have names. Then Take and Put change Idle.
func (p *Pool) Named() bool { return len(p.listed) > 0 }

// Parked returns how many slots would be free if they were not disabled.
func (p *Pool) Parked() int { return p.parked.Len() }

// DisabledTaken returns how many slots are disabled, but still held or cooling.
func (p *Pool) DisabledTaken() int { return p.disabled.Len() - p.parked.Len() }

// AnyDisabled reports whether one of these slots is disabled, or has a name that is no longer listed.
func (p *Pool) AnyDisabled(slots Slots) bool {
	return slots.Overlaps(p.disabled) || (p.Named() && len(slots.Minus(p.listed)) > 0)
}

func (p *Pool) isTaken(n int) bool { return !p.free.has(n) && !p.parked.has(n) }

// Hold takes these very slots, which must be free.
func (p *Pool) Hold(slots Slots) { p.free.remove(slots) }

// Define applies the named and disabled slots of a valid definition. Without names, slots are disabled by their decimal
// numbers.
func (p *Pool) Define(names, disabledNames []string) {
	p.free.put(p.parked) // From here until parkDisabled, a slot is free unless it is taken.
	numbers := p.assign(names)
	var listed, disabled []int
	for _, name := range names {
		listed = append(listed, numbers[name])
	}
	for _, name := range disabledNames {
		n, named := numbers[name]
		if !named {
			n, _ = strconv.Atoi(name) // The definition is valid.
		}
		disabled = append(disabled, n)
	}
	p.listed = slotSet(listed)
	p.parkDisabled(disabled)
	p.updateIdle(listed)
}

// parkDisabled sets the disabled slots, and parks those of them that are free.
func (p *Pool) parkDisabled(disabled []int) {
	p.disabled = slotSet(disabled)
	p.parked = slotSet(slices.DeleteFunc(disabled, func(n int) bool { return !p.free.has(n) }))
	p.free.remove(p.parked)
}

// updateIdle makes Idle have exactly the slots that are listed and free. Those that it had keep their order. New ones
// count as idle longest, and go before them in the order of the definition.
func (p *Pool) updateIdle(listed []int) {
	added := slices.DeleteFunc(listed, slotSet(p.Idle).has)
	p.Idle = append(added, p.Idle...)
	p.Idle = slices.DeleteFunc(p.Idle, func(n int) bool { return !p.listed.has(n) || !p.free.has(n) })
}

// assign updates Names, and returns the number of each name. A name keeps its number, and a new name gets the lowest
// that is unused. A name that is no longer listed gives up its number, unless its slot is taken.
func (p *Pool) assign(names []string) map[string]int {
	if len(names)+len(p.Names) == 0 {
		return nil
	}
	const unassigned = -1
	numbers := make(map[string]int, len(names))
	for _, name := range names {
		numbers[name] = unassigned
	}
	for n, name := range p.Names {
		if _, listed := numbers[name]; listed {
			numbers[name] = n
		} else if p.free.has(n) {
			p.Names[n] = ""
		}
	}
	for _, name := range names {
		if numbers[name] != unassigned {
			continue
		}
		n := slices.Index(p.Names, "")
		if n < 0 {
			n = len(p.Names)
			p.Names = append(p.Names, "")
		}
		p.Names[n] = name
		numbers[name] = n
	}
	return numbers
}

// Take takes n slots, which must be available, and returns them with their names in the same order.
func (p *Pool) Take(n int) (slots Slots, names []string) {
	if !p.Named() {
		return p.free.take(n, 0), nil
	}
	slots = slotSet(p.Idle[:n])
	p.Idle = p.Idle[n:]
	p.free.remove(slots)
	for n := range slots.All() {
		names = append(names, p.Names[n])
	}
	return slots, names
}

// TakeBeyond takes the n lowest slots from a limit upward, and returns them. The slots must have no names.
func (p *Pool) TakeBeyond(limit, n int) Slots { return p.free.take(n, limit) }

// Put gives taken slots back. The disabled ones are parked, and the others are free again.
func (p *Pool) Put(slots Slots) {
	if slots.Overlaps(p.disabled) {
		p.parked = p.parked.Union(slots.intersect(p.disabled))
		slots = slots.Minus(p.disabled)
	}
	p.free.put(slots)
	if p.Named() {
		p.Idle = slices.AppendSeq(p.Idle, slots.intersect(p.listed).All())
	}
}

// SlotStatus is a slot as it is now.
type SlotStatus struct {
	Number   int    // Number stays the same for a name while that name is listed or held.
	Name     string // Name is "" on an ordinary semaphore.
	Taken    bool   // Taken says that the slot is held or cooling.
	Disabled bool   // Disabled is also set for a name that is still held and no longer listed.
}

// Status lists the slots that are named or disabled.
func (p *Pool) Status() (list []SlotStatus) {
	if !p.Named() {
		for n := range p.disabled.All() {
			list = append(list, SlotStatus{Number: n, Taken: p.isTaken(n), Disabled: true})
		}
		return list
	}
	for n, name := range p.Names {
		taken := p.isTaken(n)
		if p.listed.has(n) || (taken && name != "") {
			disabled := p.disabled.has(n) || !p.listed.has(n)
			list = append(list, SlotStatus{Number: n, Name: name, Taken: taken, Disabled: disabled})
		}
	}
	return list
}
