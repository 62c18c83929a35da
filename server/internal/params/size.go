package params

import (
	"bytes"
	"encoding/json/jsontext"
)

// A body of 12 MiB can take twenty times that to decode: the decoder remembers each name to find duplicates, errors
// quote values, and a form grows when it becomes JSON. These limits prevent that, and are far above what the largest
// definition needs.
const (
	valueMax   = 1 << 20 // valueMax bounds the bytes of a name, a string or a number.
	membersMax = 250_000 // membersMax bounds the members of all objects together.
	escapesMax = 1 << 20 // escapesMax bounds the result of countEscapes.
)

// cutAtExcess returns the part of a JSON text that is within valueMax and membersMax. The error says why, if that is
// not all of it.
func cutAtExcess(text []byte) ([]byte, error) {
	if len(text) <= valueMax {
		return text, nil
	}
	in := jsontext.NewDecoder(bytes.NewBuffer(text), skipDuplicateCheck)
	members := 0
	for {
		start := in.InputOffset()
		if _, err := in.ReadToken(); err != nil || in.StackDepth() == 0 {
			return text, nil // Unmarshal explains invalid JSON.
		}
		token := bytes.TrimSpace(text[start:in.InputOffset()]) // It begins with its comma or colon.
		if token[0] == ':' {
			members++
		}
		if members > membersMax {
			return text[:start], badRequest("",
				"the body may have up to %d entries; send the changes in several requests", membersMax)
		}
		if len(bytes.TrimSpace(token[1:])) > valueMax {
			return text[:start], badRequest("", "the name or value at byte %d is too long: it has more than %d MiB",
				start, valueMax>>20)
		}
	}
}

// countEscapes counts the bytes of a form that can take several bytes in JSON.
func countEscapes(form []byte) (n int) {
	for _, b := range form {
		if b < ' ' || b == '"' || b == '\\' || b == ',' || b == '%' {
			n++
		}
	}
	return n
}
