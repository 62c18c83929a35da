package usage

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"
)

// Callers and upstreams choose the JSON that this package reads, so no shape of it may cost much memory or time.

// shapes generates documents by name. Each repeats a small value up to size bytes, inside some nesting, in a field that
// has a meaning.
func shapes(size int) map[string][]byte {
	fields := map[string]string{
		"options":    `{"stream":true,"stream_options":{"a":%s}}`,
		"iterations": `{"stream":true,"usage":{"iterations":%s}}`,
	}
	nestings := map[string]string{
		"flat":      "%s",
		"long keys": strings.Repeat(`{"`+strings.Repeat("k", 2000)+`":`, 60) + "%s" + strings.Repeat("}", 60),
		"arrays":    strings.Repeat("[", 55) + "%s" + strings.Repeat("]", 55),
		"too deep":  strings.Repeat("[", 5000) + "%s" + strings.Repeat("]", 5000),
	}
	values := map[string]string{
		"numbers": `0`, "strings": `"a"`, "objects": `{"":0}`, "escapes": `"\n\u00fc"`,
		"long text": `"\n` + strings.Repeat("\xff", size) + `"`,
	}
	all := map[string][]byte{}
	for fieldName, field := range fields {
		for nestingName, nesting := range nestings {
			for valueName, value := range values {
				list := "[" + strings.Repeat(value+",", size/(len(value)+1)) + value + "]"
				all[fieldName+"/"+nestingName+"/"+valueName] = fmt.Appendf(nil, field, fmt.Sprintf(nesting, list))
			}
		}
	}
	return all
}

// bodyReaders are the ways in which a body is searched.
var bodyReaders = map[string]func(body []byte){
	"request": func(body []byte) {
		call, _ := ReadCall("", bytes.NewReader(body))
		call.AskForUsage()
	},
	"response": func(body []byte) {
		_, _ = NewMeter(io.Discard, nil, "", []Source{{Budget: "tokens", Part: "llm"}}, false).Write(body)
	},
	"stream": func(body []byte) {
		m := NewMeter(io.Discard, http.Header{"Content-Type": {"text/event-stream"}}, "", nil, true)
		_, _ = io.WriteString(m, "data: ")
		_, _ = m.Write(body)
	},
	"error": func(body []byte) { ReadError(body) },
}

func TestABodyOfAnyShapeAllocatesASmallMultipleOfItsSize(t *testing.T) {
	for shape, body := range shapes(16 << 10) {
		for name, read := range bodyReaders {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)

			read(body)

			runtime.ReadMemStats(&after)
			if got := int(after.TotalAlloc-before.TotalAlloc) / len(body); got > 8 {
				t.Errorf("%s, %s: allocated %d times the body, want at most 8", name, shape, got)
			}
		}
	}
}

// BenchmarkShapes should show about the same speed for a value, whatever its nesting is.
func BenchmarkShapes(b *testing.B) {
	for shape, body := range shapes(1 << 20) {
		for name, read := range bodyReaders {
			b.Run(name+"/"+shape, func(b *testing.B) {
				b.SetBytes(int64(len(body)))
				for b.Loop() {
					read(body)
				}
			})
		}
	}
}

// A prompt is estimated at one token for four decoded bytes, rounded up. encoding/json is the reference.
func TestTheEstimateCountsTextAsADecoderWould(t *testing.T) {
	pieces := []string{"u", " ", "ü", `\n`, `\\`, `\"`, `\u0041`, `\u00fc`, `\u20AC`, `\ud83d\ude00`}
	random := rand.New(rand.NewPCG(1, 1))
	for range 20 {
		var text strings.Builder
		for range 1 + random.IntN(1000) {
			text.WriteString(pieces[random.IntN(len(pieces))])
		}
		body := `{"prompt":"` + text.String() + `"}`
		var decoded struct{ Prompt string }
		if err := json.Unmarshal([]byte(body), &decoded); err != nil {
			t.Fatal(err)
		}

		call, _ := ReadCall("", iotest.OneByteReader(strings.NewReader(body)))

		if got, want := int(call.Estimate.Input), (len(decoded.Prompt)+3)/4; got != want {
			t.Errorf("%s: got %d tokens, want %d", body, got, want)
		}
	}
}
