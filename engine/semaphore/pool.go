package semaphore

import (
	"slices"
	"strconv"
)

// pool decides which slots a lease gets: the lowest numbers, or the names that were idle longest, and never disabled ones.
//
// Leases hold numbers. A name keeps its number while it is listed or held, so no edit of the list gives it two holders.
type pool struct {
	free     freeSlots // neither held, cooling nor parked; also those beyond the limit
	disabled Slots
	parked   Slots    // disabled, and neither held nor cooling
	names    []string // by number; "": none
	listed   Slots    // the numbers of the definition's names; none on an ordinary semaphore
	idle     []int    // listed and free, the longest idle first
}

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

// define applies the named and disabled slots of a definition.
func (p *pool) define(l *Limits) {
	p.free.put(p.parked)
	numbers := p.assign(l.Slots)
	var listed, disabled []int
	for _, name := range l.Slots {
		listed = append(listed, numbers[name])
	}
	for _, name := range l.DisabledSlots {
		n, named := numbers[name]
		if !named {
			n, _ = strconv.Atoi(name) // was validated
		}
		disabled = append(disabled, n)
	}
	p.listed, p.disabled = slotSet(listed), slotSet(disabled)
	p.parked = slotSet(slices.DeleteFunc(disabled, func(n int) bool { return !p.free.has(n) }))
	p.free.remove(p.parked)

	known := slotSet(p.idle)
	p.idle = append(slices.DeleteFunc(listed, known.has), p.idle...)
	p.idle = slices.DeleteFunc(p.idle, func(n int) bool { return !p.listed.has(n) || !p.free.has(n) })
}

// assign gives each name a number, the one that it has or the lowest that no name needs, and returns them.
func (p *pool) assign(names []string) map[string]int {
	if len(names)+len(p.names) == 0 {
		return nil
	}
	numbers := make(map[string]int, len(names))
	for _, name := range names {
		numbers[name] = -1
	}
	for n, name := range p.names {
		if _, listed := numbers[name]; listed {
			numbers[name] = n
		} else if p.free.has(n) {
			p.names[n] = ""
		}
	}
	for _, name := range names {
		if numbers[name] >= 0 {
			continue
		}
		n := slices.Index(p.names, "")
		if n < 0 {
			n, p.names = len(p.names), append(p.names, "")
		}
		p.names[n], numbers[name] = name, n
	}
	return numbers
}

// take removes n slots, which must be available, and returns them with their names in the same order.
func (p *pool) take(n int) (slots Slots, names []string) {
	if len(p.listed) == 0 {
		return p.free.take(n), nil
	}
	slots, p.idle = slotSet(p.idle[:n]), p.idle[n:]
	p.free.remove(slots)
	for n := range slots.All() {
		names = append(names, p.names[n])
	}
	return slots, names
}

// put takes slots back.
func (p *pool) put(slots Slots) {
	if slots.Overlaps(p.disabled) {
		enabled := slots.Minus(p.disabled)
		p.parked, slots = p.parked.Union(slots.Minus(enabled)), enabled
	}
	p.free.put(slots)
	if len(p.listed) > 0 {
		p.idle = slices.AppendSeq(p.idle, slots.Minus(slots.Minus(p.listed)).All())
	}
}

// status lists the slots that are named or disabled.
func (p *pool) status() (list []SlotStatus) {
	if len(p.listed) == 0 {
		for n := range p.disabled.All() {
			list = append(list, SlotStatus{Number: n, Taken: !p.parked.has(n), Disabled: true})
		}
		return list
	}
	for n, name := range p.names {
		taken := !p.free.has(n) && !p.parked.has(n)
		if p.listed.has(n) || taken && name != "" {
			list = append(list, SlotStatus{Number: n, Name: name, Taken: taken, Disabled: p.disabled.has(n) || !p.listed.has(n)})
		}
	}
	return list
}
