// Package codec turns leases, definitions and other records into the CBOR that the nodes store, and back. CBOR takes
// half the space and a third of the time that JSON takes, which is what a new leader mostly needs. Equal values have
// equal records.
package codec

import (
	"bytes"

	"github.com/fxamacker/cbor/v2"
)

var (
	encoding = must(cbor.EncOptions{Time: cbor.TimeRFC3339Nano, Sort: cbor.SortBytewiseLexical}.UserBufferEncMode())
	// decoding takes any text that encoding writes, so that no request can make a record that looks damaged.
	decoding = must(cbor.DecOptions{UTF8: cbor.UTF8DecodeInvalid}.DecMode())
)

func must[T any](mode T, err error) T {
	if err != nil {
		panic(err) // the options are wrong
	}
	return mode
}

// Encoder reuses one buffer for all records. The zero value is ready. It is not safe for concurrent use.
type Encoder struct{ buffer bytes.Buffer }

// Encode returns the record of a value. It panics on a type that CBOR cannot express, such as a function.
func (e *Encoder) Encode(value any) string {
	e.buffer.Reset()
	if err := encoding.MarshalToBuffer(value, &e.buffer); err != nil {
		panic(err)
	}
	return e.buffer.String()
}

// Decode reads a record into the value that into points to. It ignores unknown fields, and is safe for concurrent use.
func Decode(record []byte, into any) error { return decoding.Unmarshal(record, into) }
