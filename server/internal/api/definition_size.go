package api

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
)

// This file bounds the memory that decoding a definition takes. The request's body has room for a million entries,
// which would take hundreds of MiB once decoded. So the entries of lists and maps are counted while they are read. The
// engine still checks the result, which after a PATCH includes the stored entries. Other requests need no counting,
// because httpio.BodyMax and channel.MessageBytesMax keep them small.
//
// The entries cannot be counted before decoding. A valid PATCH may remove a thousand tenants and add a thousand, or
// send null for every customer without an override. Only the decoder, which merges the PATCH into the stored
// definition, knows which entries add something.

// countEntries has the decoders for budgets, share_overrides, share_budgets and the lists of slots, in that order.
var countEntries = json.WithUnmarshalers(json.JoinUnmarshalers(
	countedMap(semaphore.BudgetsMax, "must be at most %d", func(b *Budget) bool { return b == nil }),
	countedMap(semaphore.TenantOverridesMax, "must name at most %d tenants", func(n *int) bool { return n == nil }),
	countedMap(semaphore.TenantOverridesMax, "must name at most %d tenants", removesTenant),
	json.UnmarshalFromFunc(decodeSlots),
))

// UnmarshalJSONFrom decodes a definition, and fails as soon as a list or map has too many entries.
func (d *Definition) UnmarshalJSONFrom(in *jsontext.Decoder) error {
	type fields Definition // This type has no UnmarshalJSONFrom, so the call below does not recurse.
	return json.UnmarshalDecode(in, (*fields)(d), countEntries)
}

// countedMap returns a decoder that merges a JSON object into a map. If the object adds more than maxEntries keys, the
// decoder fails with errorFormat, whose %d is maxEntries. The object may have any number of removals. Removing a key
// that does not exist only causes a warning later, so such removals beyond maxEntries are dropped.
func countedMap[V any](maxEntries int, errorFormat string, isRemoval func(V) bool) *json.Unmarshalers {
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
		var added, noOpRemovals int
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
			case isRemoval(value) && noOpRemovals == maxEntries:
				continue
			case isRemoval(value):
				noOpRemovals++
			case added == maxEntries:
				return tooManyEntries(in, errorFormat, maxEntries)
			default:
				added++
			}
			(*entries)[name] = value
		}
		_, err := in.ReadToken()
		return err
	})
}

// decodeSlots reads a list of up to SlotNamesMax slots. Changes in disabled_slots, such as "-2", do not count against
// that. They may name every slot that a semaphore can have, so only LimitMax bounds them.
func decodeSlots(in *jsontext.Decoder, slots *[]SlotName) error {
	if in.PeekKind() != '[' {
		return errors.ErrUnsupported // The usual decoder takes over.
	}
	if _, err := in.ReadToken(); err != nil {
		return err
	}
	takesChanges := in.StackPointer().LastToken() == "disabled_slots"
	*slots = []SlotName{}
	for names := 0; in.PeekKind() != ']'; {
		var slot SlotName
		if err := json.UnmarshalDecode(in, &slot); err != nil {
			return err
		}
		if !takesChanges || !slot.hasSign() {
			names++
		}
		if names > semaphore.SlotNamesMax || len(*slots) == semaphore.LimitMax {
			return tooManyEntries(in, "must be at most %d", semaphore.SlotNamesMax)
		}
		*slots = append(*slots, slot)
	}
	_, err := in.ReadToken()
	return err
}

// tooManyEntries returns the error for the list or map that is being decoded. Its text matches the engine's own error.
func tooManyEntries(in *jsontext.Decoder, errorFormat string, maxEntries int) error {
	field := strings.Join(slices.Collect(in.StackPointer().Parent().Tokens()), ".")
	detail := field + ": " + fmt.Sprintf(errorFormat, maxEntries)
	return &engine.Error{Kind: KindInvalidDefinition, Field: field, Detail: detail}
}
