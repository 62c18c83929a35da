//go:build wasip1

package permitd

import (
	"math"
	"time"
	"unsafe"
)

// NoOpinion lets the request weigh what it asks for.
const NoOpinion = 0

// Levels of a line of the log.
const (
	Debug int32 = iota
	Info
	Warn
	Error
)

//go:wasmimport permitd_v1 attr_get
func attrGet(key string, buffer unsafe.Pointer, capacity uint32) int32

//go:wasmimport permitd_v1 attrs_all
func attrsAll(buffer unsafe.Pointer, capacity uint32) int32

//go:wasmimport permitd_v1 config_get
func configGet(buffer unsafe.Pointer, capacity uint32) int32

//go:wasmimport permitd_v1 set_reason
func setReason(text string)

//go:wasmimport permitd_v1 set_priority
func setPriority(priority int32)

//go:wasmimport permitd_v1 set_ttl_ms
func setTTL(ms int64)

//go:wasmimport permitd_v1 cost_get
func costGet(budget string) int64

//go:wasmimport permitd_v1 set_cost
func setCost(budget string, cost int64)

//go:wasmimport permitd_v1 log
func writeLog(level int32, text string)

//go:wasmimport permitd_v1 now_ms
func nowMS() int64

//go:wasmimport permitd_v1 utc_offset
func utcOffset(zone string, unixMS int64) int32

// mark is never called. The name of its export tells the host which version of the ABI the module uses.
//
//go:wasmexport permitd_abi_v1
func mark() {}

// buffer is where the host copies texts. It grows as needed; an instance serves one request at a time.
var buffer = make([]byte, 1<<10)

// fetch reads a text from the host, and reports whether it exists. The host function get copies the text only if it
// fits into the buffer, but always returns its length, or -1 if there is no such text.
func fetch(get func(buffer unsafe.Pointer, capacity uint32) int32) (string, bool) {
	for {
		length := int(get(unsafe.Pointer(&buffer[0]), uint32(len(buffer))))
		if length < 0 {
			return "", false
		}
		if length <= len(buffer) {
			return string(buffer[:length]), true
		}
		buffer = make([]byte, length)
	}
}

// Attribute returns an attribute of the request. The server sets permitd.semaphore, permitd.client, permitd.holder
// and permitd.request_id.
func Attribute(key string) (value string, there bool) {
	return fetch(func(b unsafe.Pointer, capacity uint32) int32 { return attrGet(key, b, capacity) })
}

// Attributes returns all attributes.
func Attributes() map[string]string {
	encoded, _ := fetch(attrsAll)
	all := map[string]string{}
	// Each attribute has the lengths of its key and value, as little-endian uint16, and then the key and the value.
	for len(encoded) >= 4 {
		key, value := int(encoded[0])|int(encoded[1])<<8, int(encoded[2])|int(encoded[3])<<8
		encoded = encoded[4:]
		all[encoded[:key]] = encoded[key : key+value]
		encoded = encoded[key+value:]
	}
	return all
}

// Config returns the binding's configuration.
func Config() string {
	config, _ := fetch(configGet)
	return config
}

// Deny is what evaluate returns to deny the request, for a reason of up to 256 bytes.
func Deny(reason string) int64 {
	setReason(reason)
	return -1
}

// SetReason explains the policy's decision, in up to 256 bytes.
func SetReason(reason string) { setReason(reason) }

// SetPriority overrides the request's priority, -100 to 100.
func SetPriority(priority int) { setPriority(int32(min(max(priority, -100), 100))) }

// SetTTL overrides the request's TTL, within what the semaphore allows. 0 changes nothing.
func SetTTL(ttl time.Duration) { setTTL(ttl.Milliseconds()) }

// Cost returns the cost that the request declares in a budget. The default is 1.
func Cost(budget string) int64 { return costGet(budget) }

// SetCost overrides the request's cost in a budget, from 0 to 2^53. One evaluation may set up to 8 budgets.
func SetCost(budget string, cost int64) { setCost(budget, cost) }

// Log writes a line of up to 512 bytes. The host keeps 8 lines of each evaluation.
func Log(level int32, text string) { writeLog(level, text) }

// Now is the time when the evaluation began. time.Now tells the same time.
func Now() time.Time { return time.UnixMilli(nowMS()) }

// InZone returns t as the local time of a zone such as Europe/Paris, and reports whether the server knows that zone.
// The result has a fixed offset, so call InZone again for any other time.
func InZone(t time.Time, zone string) (local time.Time, known bool) {
	seconds := utcOffset(zone, t.UnixMilli())
	if seconds == math.MinInt32 {
		return t, false
	}
	return t.In(time.FixedZone(zone, int(seconds))), true
}
