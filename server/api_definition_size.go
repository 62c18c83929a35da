package server

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/permitd/permitd/engine"
	rules "github.com/permitd/permitd/engine/semaphore"
)

// A definition's body has room for a million entries, which would take hundreds of MiB once they are decoded. So its
// lists and maps are counted while they are read. The engine still checks the result, to which a PATCH brings the
// entries from before. Other requests need no counting, because bodyMax and messageBytesMax leave them too little room.
//
// The entries cannot be counted before decoding. A valid PATCH may remove a thousand tenants and add a thousand, or
// send null for every customer without an override. Only the decoder, which merges into the definition from before,
// knows which entries add something.

var countEntries = json.WithUnmarshalers(json.JoinUnmarshalers(
	countedMap(rules.BudgetsMax, "must be at most %d", func(b *budget) bool { return b == nil }),
	countedMap(rules.ShareOverridesMax, "must name at most %d shares", func(most *int) bool { return most == nil }),
	countedMap(rules.ShareOverridesMax, "must name at most %d shares", removesShare),
	json.UnmarshalFromFunc(decodeSlots),
))

// UnmarshalJSONFrom stops at the first entry that is too many.
func (d *definition) UnmarshalJSONFrom(in *jsontext.Decoder) error {
	type fields definition
	return json.UnmarshalDecode(in, (*fields)(d), countEntries)
}

// countedMap merges an object into a map, to which it may add up to most entries. It may have any number of removals.
// Those that remove nothing only cause a warning, so no more than most of them are kept.
func countedMap[V any](most int, refusal string, isRemoval func(V) bool) *json.Unmarshalers {
	return json.UnmarshalFromFunc(func(in *jsontext.Decoder, entries *map[string]V) error {
		if in.PeekKind() != '{' {
			return errors.ErrUnsupported // The usual decoder takes over.
		}
		if _, err := in.ReadToken(); err != nil {
			return err
		}
		if *entries == nil {
			*entries = map[string]V{}
		}
		var added, inVain int
		for in.PeekKind() != '}' {
			token, err := in.ReadToken()
			if err != nil {
				return err
			}
			name := token.String()
			value, existed := (*entries)[name]
			if err := json.UnmarshalDecode(in, &value); err != nil {
				return err
			}
			switch {
			case existed:
			case isRemoval(value) && inVain == most:
				continue
			case isRemoval(value):
				inVain++
			case added == most:
				return tooManyEntries(in, refusal, most)
			default:
				added++
			}
			(*entries)[name] = value
		}
		_, err := in.ReadToken()
		return err
	})
}

// decodeSlots reads a list of slots. Changes, such as "-2", may name every slot that a semaphore can have.
func decodeSlots(in *jsontext.Decoder, slots *[]slotName) error {
	if in.PeekKind() != '[' {
		return errors.ErrUnsupported // The usual decoder takes over.
	}
	if _, err := in.ReadToken(); err != nil {
		return err
	}
	takesChanges := in.StackPointer().LastToken() == "disabled_slots"
	*slots = []slotName{}
	for names := 0; in.PeekKind() != ']'; {
		var slot slotName
		if err := json.UnmarshalDecode(in, &slot); err != nil {
			return err
		}
		if !takesChanges || !slot.hasSign() {
			names++
		}
		if names > rules.SlotNamesMax || len(*slots) == rules.LimitMax {
			return tooManyEntries(in, "must be at most %d", rules.SlotNamesMax)
		}
		*slots = append(*slots, slot)
	}
	_, err := in.ReadToken()
	return err
}

// tooManyEntries refuses the list or map of which an entry was just read, in the engine's words.
func tooManyEntries(in *jsontext.Decoder, refusal string, most int) error {
	field := strings.Join(slices.Collect(in.StackPointer().Parent().Tokens()), ".")
	return &engine.Error{Kind: kindInvalidDefinition, Field: field, Detail: field + ": " + fmt.Sprintf(refusal, most)}
}
