package slots

import (
	"slices"
	"strconv"
)

// Pool decides which slots a lease gets: the lowest numbers, or the names that were idle longest, and never disabled
// ones.
//
// Leases hold numbers. A name keeps its number while it is listed or held, so no edit of the list gives it two holders.
type Pool struct {
	free     freeSlots // free has the slots that are not held, cooling or parked, also those beyond the limit.
	disabled Slots
	parked   Slots // parked has the disabled slots that are neither held nor cooling.
	listed   Slots // listed has the numbers of the definition's names. It is empty on an ordinary semaphore.

	// The caller stores these two. To load a pool, set them, Hold what is taken, and then call Define.
	Names []string // Names has the name of each number, or "".
	Idle  []int    // Idle has the slots that are listed and free, the longest idle first.
}

// NewPool returns a pool in which all slots are free.
func NewPool() Pool { return Pool{free: everySlot()} }

// Named reports whether the slots have names. Then Take and Put change Idle.
func (p *Pool) Named() bool { return len(p.listed) > 0 }

// Parked returns how many slots would be free if they were not disabled.
func (p *Pool) Parked() int { return p.parked.Len() }

// DisabledTaken returns how many slots are disabled, but still held or cooling.
func (p *Pool) DisabledTaken() int { return p.disabled.Len() - p.parked.Len() }

// Hold removes these very slots, which must be free.
func (p *Pool) Hold(slots Slots) { p.free.remove(slots) }

// slotSet makes a set of numbers.
func slotSet(numbers []int) Slots {
	spans := make(Slots, len(numbers))
	for i, n := range numbers {
		spans[i] = Span{n, n}
	}
	return spans.Union(nil)
}

func (s Slots) has(n int) bool { return s.Overlaps(Slots{{n, n}}) }

func (f *freeSlots) has(n int) (found bool) {
	f.spans.Ascend(n, func(_, first int) bool {
		found = first <= n
		return false
	})
	return found
}

// Define applies the named and disabled slots of a valid definition. Without names, slots are disabled by their decimal
// numbers.
func (p *Pool) Define(names, disabledNames []string) {
	p.free.put(p.parked)
	numbers := p.assign(names)
	var listed, disabled []int
	for _, name := range names {
		listed = append(listed, numbers[name])
	}
	for _, name := range disabledNames {
		n, named := numbers[name]
		if !named {
			n, _ = strconv.Atoi(name) // was validated
		}
		disabled = append(disabled, n)
	}
	p.listed, p.disabled = slotSet(listed), slotSet(disabled)
	p.parked = slotSet(slices.DeleteFunc(disabled, func(n int) bool { return !p.free.has(n) }))
	p.free.remove(p.parked)

	known := slotSet(p.Idle)
	p.Idle = append(slices.DeleteFunc(listed, known.has), p.Idle...)
	p.Idle = slices.DeleteFunc(p.Idle, func(n int) bool { return !p.listed.has(n) || !p.free.has(n) })
}

// assign gives each name a number, the one that it has or the lowest that no name needs, and returns them.
func (p *Pool) assign(names []string) map[string]int {
	if len(names)+len(p.Names) == 0 {
		return nil
	}
	numbers := make(map[string]int, len(names))
	for _, name := range names {
		numbers[name] = -1
	}
	for n, name := range p.Names {
		if _, listed := numbers[name]; listed {
			numbers[name] = n
		} else if p.free.has(n) {
			p.Names[n] = ""
		}
	}
	for _, name := range names {
		if numbers[name] >= 0 {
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

// Take removes n slots, which must be available, and returns them with their names in the same order.
func (p *Pool) Take(n int) (slots Slots, names []string) {
	if len(p.listed) == 0 {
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

// TakeBeyond removes the n lowest slots from a limit upward, and returns them. The slots must have no names.
func (p *Pool) TakeBeyond(limit, n int) Slots { return p.free.take(n, limit) }

// Put takes slots back.
func (p *Pool) Put(slots Slots) {
	if slots.Overlaps(p.disabled) {
		enabled := slots.Minus(p.disabled)
		p.parked = p.parked.Union(slots.Minus(enabled))
		slots = enabled
	}
	p.free.put(slots)
	if len(p.listed) > 0 {
		p.Idle = slices.AppendSeq(p.Idle, slots.Minus(slots.Minus(p.listed)).All())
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
	if len(p.listed) == 0 {
		for n := range p.disabled.All() {
			list = append(list, SlotStatus{Number: n, Taken: !p.parked.has(n), Disabled: true})
		}
		return list
	}
	for n, name := range p.Names {
		taken := !p.free.has(n) && !p.parked.has(n)
		if p.listed.has(n) || (taken && name != "") {
			disabled := p.disabled.has(n) || !p.listed.has(n)
			list = append(list, SlotStatus{Number: n, Name: name, Taken: taken, Disabled: disabled})
		}
	}
	return list
}
