package usage

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"
)

// A Meter passes a response on, and finds in it what the call has used. Its sources say where to look for each budget,
// and Finish returns the amounts by budget. ReadCall reads a request, for its model and an estimate of its tokens.

// amounts is the result of Meter.Finish. It lacks the budgets for which nothing was found.
type amounts = map[string]int64

func TestUsageIsFoundHoweverAResponseIsSplit(t *testing.T) {
	const events = "text/event-stream; charset=utf-8"
	huge := `{"usage":{"total":1},"text":"` + strings.Repeat("x", 2<<20) + `"}`
	sources, _ := ParseSources(map[string]string{"n": "json:usage.total"})
	deep := strings.Repeat(`[{"b":1,"c":`, 999) + "0" + strings.Repeat("}]", 999)
	for name, test := range map[string]struct {
		contentType, body string
		want              amounts
	}{
		"JSON": {contentType: "application/json", body: "{\n\"usage\": {\"total\": 12}\n}", want: amounts{"n": 12}},

		"zero":               {body: `{"usage":{"total":0}}`, want: amounts{"n": 0}},
		"a quoted fraction":  {body: `{"usage":{"total":"1.5"}}`, want: amounts{"n": 2}},
		"a huge body":        {body: huge, want: amounts{"n": 1}},
		"after deep nesting": {body: `{"a":` + deep + `,"us\u0061ge":{"total":6}}`, want: amounts{"n": 6}},
		"negative":           {body: `{"usage":{"total":-1}}`},
		"too large":          {body: `{"usage":{"total":1e99}}`},
		"null":               {body: `{"usage":{"total":null},"total":3}`},
		"cut short":          {body: `{"usage":{"total":12`},
		"similar paths":      {body: `{"usage.total":1,"a":{"usage":{"total":2}},"b":"\"usage\":{\"total\":3}\\"}`},
		"the last count of a stream": {
			contentType: events, want: amounts{"n": 2},
			body: "data: {\"usage\":{\"total\":1}}\n\ndata:{\"usage\":{\"total\":2}}\n\n" +
				"data: {\"usage\":null}\n\ndata: [DONE]\n\n",
		},
		"an event of several lines": {
			contentType: events, want: amounts{"n": 3},
			body: "event: end\r\ndata: {\"usage\":\r\n: comment\r\ndata: {\"total\":3}}\r\n\r\n",
		},
		"after a huge event": {
			contentType: events, want: amounts{"n": 4},
			body: "data: " + huge + "\r\rdata: {\"usage\":{\"total\":4}}",
		},
		"lines of JSON": {
			contentType: "application/x-ndjson", want: amounts{"n": 5},
			body: "{}\n{\"usage\":{\"total\":5}}\n{}\n",
		},
	} {
		for _, size := range []int{1 + len(test.body)/1000, len(test.body)} {
			m := NewMeter(io.Discard, http.Header{"Content-Type": {test.contentType}}, "", sources, true)
			for part := range slices.Chunk([]byte(test.body), size) {
				_, _ = m.Write(part)
				if got := max(len(m.line), len(m.held), len(m.scanner.token), len(m.scanner.path)); got > heldMax {
					t.Fatalf("%s: got a buffer of %d bytes, want at most %d", name, got, heldMax)
				}
			}
			if got := m.Finish(nil, false); !maps.Equal(got, test.want) {
				t.Errorf("%s, in parts of %d: got %v, want %v", name, size, got, test.want)
			}
		}
	}
}

func TestUsageIsFoundInHeadersAndTrailers(t *testing.T) {
	sources, _ := ParseSources(map[string]string{"a": "header:x-a", "b": "header:x-b", "c": "header:x-c"})
	m := NewMeter(io.Discard, nil, "", sources, false)
	got := fmt.Sprint(m.Finish(http.Header{"X-A": {"1"}, "Trailer:X-B": {"2"}, "X-C": {"NaN"}}, false))
	if got != "map[a:1 b:2]" {
		t.Errorf("got the usage %s, want map[a:1 b:2]", got)
	}
}

// The providers' usual replies are tested with their SDKs, in package proxy.
func TestTheTokensOfUnusualRepliesCountOnce(t *testing.T) {
	sources, _ := ParseSources(map[string]string{"in": "llm:input", "out": "llm:output"})
	const started = `{"type":"message_start","message":{"usage":{"input_tokens":9,"output_tokens":1}}}`
	for name, test := range map[string]struct {
		body string
		want amounts
	}{
		"cached tokens are part of the prompt": {
			body: `{"usage":{"prompt_tokens":30,"completion_tokens":5,"cache_read_input_tokens":20}}`,
			want: amounts{"in": 30, "out": 5},
		},
		"the rest of the total is output": {
			body: `{"usage":{"prompt_tokens":30,"completion_tokens":5,"total_tokens":50}}`,
			want: amounts{"in": 30, "out": 20},
		},
		"an array repeats its counts": {
			body: `[{"usageMetadata":{"promptTokenCount":3}},` +
				`{"usageMetadata":{"promptTokenCount":3,"thoughtsTokenCount":4}}]`,
			want: amounts{"in": 3, "out": 4},
		},
		"an array ends in an error": {
			body: `[{"usageMetadata":{"promptTokenCount":3}},{"error":{"message":"overloaded"}}]`,
			want: amounts{"in": 3, "out": 0},
		},
		"tools are input, and thoughts are output": {
			body: `{"interaction":{"usage":{"total_input_tokens":8,"total_cached_tokens":5,` +
				`"total_tool_use_tokens":1,"total_output_tokens":2,"total_thought_tokens":4}}}`,
			want: amounts{"in": 9, "out": 6},
		},
		"only a total":         {body: `{"usage":{"total_tokens":12}}`, want: amounts{"in": 12, "out": 0}},
		"a start and an error": {body: started + ` {"type":"error"}`, want: amounts{"in": 9, "out": 1}},
		"an error and a stop":  {body: `{"type":"error"} {"type":"message_stop"}`, want: amounts{"in": 0, "out": 0}},

		"only a start":            {body: started},
		"a queued call":           {body: `{"status":"queued","error":null,"usage":null}`},
		"output after an error":   {body: `{"error":"slow"} {"choices":[{}]}`},
		"an empty error":          {body: `{"error":""}`},
		"usage in a tool's input": {body: `{"content":[{"input":{"usage":{"input_tokens":1}}}],"usage":null}`},
	} {
		m := NewMeter(io.Discard, nil, "", sources, false)
		_, _ = io.WriteString(m, test.body)
		if got := m.Finish(nil, false); !maps.Equal(got, test.want) {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
}

// If the proxy has asked for a stream's usage, the caller does not expect that event, so the meter drops it.
func TestOnlyTheEventWithNothingButUsageIsHidden(t *testing.T) {
	before := ": ping\n\n" +
		"data: {\"choices\":[],\"usage\":null}\n\n" +
		"data: " + strings.Repeat("x", heldMax+9) + "\n\n" +
		"data: {\"choices\":[{}],\"usage\":{\"total_tokens\":1}}\n\n"
	const hidden = "data: {\"choices\":[],\"usage\":{\"total_tokens\":2}}\n\n"
	const after = "data: [DONE]\n"
	for _, newline := range []string{"\n", "\r\n", "\r"} {
		for _, size := range []int{1, 7, 1 << 20} {
			var out strings.Builder
			m := NewMeter(&out, http.Header{"Content-Type": {"text/event-stream"}}, "", nil, true)
			for part := range slices.Chunk([]byte(strings.ReplaceAll(before+hidden+after, "\n", newline)), size) {
				_, _ = m.Write(part)
			}
			m.Finish(nil, false)
			if out.String() != strings.ReplaceAll(before+after, "\n", newline) || !m.Final() {
				t.Errorf("%q in parts of %d: got %q, final %v; want all but the event %q, and final",
					newline, size, strings.ReplaceAll(out.String(), "x", ""), m.Final(), hidden)
			}
		}
	}
}

// The input is estimated at one token for four bytes of text, and at least 1. Encoded data, here AAAA, is no text.
// The output is the maximum that the request names.
func TestARequestGivesItsModelAndAnEstimate(t *testing.T) {
	const gemini = "/v1beta/models/g:generateContent"
	for name, test := range map[string]struct {
		path, body string
		wantModel  string
		wantTokens Tokens
		wantErr    error
	}{
		"OpenAI chat with two choices": {
			body:       `{"messages":[{"role":"user","content":"12345678"}],"model":"a\/b","max_tokens":10,"n":2}`,
			wantModel:  "a/b",
			wantTokens: Tokens{Input: 2, Output: 20},
		},
		"escapes count once, and an inline image not at all": {
			body: `{"input":[{"text":"\u00fc\u00fc1"},{"image_url":{"url":"data:image/png;base64,AAAA"}}],` +
				`"max_output_tokens":7}`,
			wantTokens: Tokens{Input: 2, Output: 7},
		},
		"base64 data does not count, but plain text does": {
			body:       `{"content":[{"source":{"data":"AAAAAAAA"}},{"source":{"data":"a plain text"}}]}`,
			wantTokens: Tokens{Input: 3},
		},
		"Ollama after a byte order mark": {
			body:       "\ufeff" + `{"model":"m","prompt":"1234","images":["AAAAAAAA"],"options":{"num_predict":-1}}`,
			wantModel:  "m",
			wantTokens: Tokens{Input: 1},
		},
		"token arrays, and a model that is not at the top": {
			body:       `{"input":[[1,2],[3]],"model":null,"metadata":{"model":"x"}}`,
			wantTokens: Tokens{Input: 3},
		},
		"Gemini names its model twice alike": {
			path:       gemini,
			body:       `{"model":"models/g","generationConfig":{"maxOutputTokens":5}}`,
			wantModel:  "g",
			wantTokens: Tokens{Input: 1, Output: 5},
		},
		"an inline image of Imagen": {
			path:       gemini,
			body:       `{"instances":[{"prompt":"12345678","image":{"bytesBase64Encoded":"AAAAAAAA"}}]}`,
			wantModel:  "g",
			wantTokens: Tokens{Input: 2},
		},
		"thought signatures": {
			path:       gemini,
			body:       `{"parts":[{"text":"12345678","thought_signature":"AAAAAAAA","thoughtSignature":"AAAA"}]}`,
			wantModel:  "g",
			wantTokens: Tokens{Input: 2},
		},
		"continuation tokens": {
			path:       gemini,
			body:       `{"text":"12345678","continuationToken":"AAAAAAAA","continuation_token":"AAAAAAAA"}`,
			wantModel:  "g",
			wantTokens: Tokens{Input: 2},
		},
		"inline video and audio": {
			path:       gemini,
			body:       `{"text":"12345678","video":{"encodedVideo":"AAAAAAAA"},"voice_sample_audio":"AAAA"}`,
			wantModel:  "g",
			wantTokens: Tokens{Input: 2},
		},
		"encrypted citations": {
			body:       `{"citations":[{"cited_text":"12345678","encrypted_index":"AAAAAAAA"}]}`,
			wantTokens: Tokens{Input: 2},
		},
		"path and body name two models": {
			path:    gemini,
			body:    `{"model":"h"}`,
			wantErr: ErrTwoModels,
		},
		"the body names two models": {
			body:    `{"model":"a","M\u006fdel":"b"}`,
			wantErr: ErrTwoModels,
		},
		"no JSON": {
			body:       `--boundary`,
			wantTokens: Tokens{Input: 1},
		},
	} {
		c, err := ReadCall(test.path, iotest.OneByteReader(strings.NewReader(test.body)))

		if !errors.Is(err, test.wantErr) {
			t.Errorf("%s: got the error %v, want %v", name, err, test.wantErr)
		}
		if err == nil && (c.Model != test.wantModel || c.Estimate != test.wantTokens) {
			t.Errorf("%s: got the model %q and %+v, want %q and %+v",
				name, c.Model, c.Estimate, test.wantModel, test.wantTokens)
		}
	}
}

func FuzzAskingForUsageChangesNothingElse(f *testing.F) {
	for _, options := range []string{
		`"a":1e3`, `"stream_options":null `, `"stream_options":{"include_usage":false,"b":1}`, `"stream_options":7`,
	} {
		f.Add([]byte(`{"stream": true,` + options + "}\n"))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		c, _ := ReadCall("", bytes.NewReader(body))
		var want, got map[string]any
		if !c.AskForUsage() || json.Unmarshal(body, &want) != nil {
			return
		}
		options, ok := want["stream_options"].(map[string]any)
		if !ok {
			options = map[string]any{}
		}
		options["include_usage"] = true
		want["stream_options"] = options
		edited := bytes.Join(c.Body, nil)
		if c.Size != len(edited) {
			t.Errorf("got the size %d, want %d", c.Size, len(edited))
		}
		if err := json.Unmarshal(edited, &got); err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s became %s, want %v", body, edited, want)
		}
	})
}

func TestAChatStreamThatEndsInAnErrorPaysTheCountsSeen(t *testing.T) {
	sources, err := ParseSources(map[string]string{"tokens": "llm"})
	if err != nil {
		t.Fatal(err)
	}
	const failure = "data: {\"error\":{\"message\":\"overloaded\"}}\n\n"
	for _, stream := range []string{failure, failure + "data: [DONE]\n\n", failure + "data:[DONE]\r\n\r\n"} {
		m := NewMeter(io.Discard, http.Header{"Content-Type": {"text/event-stream"}}, "", sources, false)
		_, _ = io.WriteString(m, stream)
		if used, found := m.Finish(nil, false)["tokens"]; !found || used != 0 || !m.Final() {
			t.Errorf("%q: got used %d, found %v, final %v; want 0, true, true", stream, used, found, m.Final())
		}
	}
}

func TestTokensOutsideTheTotalsAreChargedOnce(t *testing.T) {
	sources, _ := ParseSources(map[string]string{"in": "llm:input", "out": "llm:output"})
	const (
		totals = `"input_tokens":10,"output_tokens":1`
		extra  = `"input_tokens":200,"output_tokens":20`
		svg    = `{"type":"image_generation_call","svg_usage":{` + extra + `}}`
	)
	withIterations := func(list string) string { return `{"usage":{` + totals + `,"iterations":[` + list + `]}}` }
	for name, test := range map[string]struct {
		body string
		want amounts
	}{
		"an iteration that the totals include": {
			body: withIterations(`{"type":"message",` + totals + `}`),
			want: amounts{"in": 10, "out": 1},
		},
		"an advisor": {
			body: withIterations(`{"type":"advisor_message",` + extra + `}`),
			want: amounts{"in": 210, "out": 21},
		},
		"a message and an advisor": {
			body: withIterations(`{"type":"message",` + totals + `},{"type":"advisor_message",` + extra + `}`),
			want: amounts{"in": 210, "out": 21},
		},
		"a message before a fallback": {
			body: withIterations(`{"type":"message",` + extra + `},{"type":"fallback_message",` + totals + `}`),
			want: amounts{"in": 210, "out": 21},
		},
		"tools": {
			body: `{"usage":{` + totals + `,"total_tokens":11},` +
				`"tool_usage":{"image_gen":{` + extra + `},"web_search":{"num_requests":3}}}`,
			want: amounts{"in": 210, "out": 21},
		},
		"an SVG": {
			body: `{"usage":{` + totals + `,"total_tokens":11},"svg_usage":{` + extra + `}}`,
			want: amounts{"in": 210, "out": 21},
		},
		"two SVGs, of which one was streamed before": {
			body: `{"item":` + svg + `} {"response":{"output":[` + svg + `,` + svg + `],"usage":{` + totals + `}}}`,
			want: amounts{"in": 410, "out": 41},
		},
		"two embeddings": {
			body: `{"predictions":[{"embeddings":{"statistics":{"token_count":7}}},` +
				`{"embeddings":{"statistics":{"token_count":5.0}}}]}`,
			want: amounts{"in": 12, "out": 0},
		},
		"the usage of a step is not added": {
			body: `{"usage":{"total_input_tokens":10,"total_output_tokens":1,"total_tokens":15},` +
				`"step_usage":{"total_input_tokens":9000000}}`,
			want: amounts{"in": 10, "out": 5},
		},
	} {
		for _, repeats := range []int{1, 2} { // A stream repeats its counts.
			m := NewMeter(io.Discard, nil, "", sources, false)
			_, _ = io.WriteString(m, strings.Repeat(test.body, repeats))
			if got := m.Finish(nil, false); !maps.Equal(got, test.want) {
				t.Errorf("%s, %d times: got %v, want %v", name, repeats, got, test.want)
			}
		}
	}
}

func TestADelayIsReadAsProvidersWriteIt(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"Please try again in 2.512s. Visit": 2512 * time.Millisecond,
		"try again in 20ms.":                20 * time.Millisecond,
		"Try again in 1h2m3s":               time.Hour + 123*time.Second,
		"Please retry after 6 seconds.":     6 * time.Second,
		"retry in 1 minute":                 time.Minute,

		strings.Repeat("Quota exceeded. ", 100) + `\nPlease retry in 49.5s.`: 49500 * time.Millisecond,

		"try again later": 0, "retry in 5": 0, "retry in -5s": 0, "retry in 1.2.3s": 0,
		"retry in 2 months": 0, "retry in 99999999999999h": 0,
	} {
		if _, got := ReadError([]byte(`{"error":{"message":"` + text + `"}}`)); got != want {
			t.Errorf("%.60s: got the delay %v, want %v", text, got, want)
		}
	}
}

func TestAskingForUsageEditsTheOptionsWhereverAChunkEnds(t *testing.T) {
	const repeated = `{"a":1,"include_usage":true},"stream_options":`
	for options, want := range map[string]string{
		`null`:                          `{"include_usage":true}`,
		`{ }`:                           `{"include_usage":true}`,
		`{"b":1e400,"a":[]}`:            `{"b":1e400,"a":[],"include_usage":true}`,
		`{"include_usage":false,"a":1}`: `{"include_usage":true,"a":1}`,
		`{"include_usage":"true"}`:      `{"include_usage":true}`,
		`{"include_usage":{"a":1}}`:     `{"include_usage":true}`,
		`{"include_usage": true }`:      `{"include_usage": true }`,
		`[{}]`:                          `[{}]`,
		repeated + `{}`:                 repeated + `{"include_usage":true}`,
	} {
		for padding := range bytes.MinRead {
			head := strings.Repeat(" ", padding) + `{"stream":true,"stream_options":`
			call, _ := ReadCall("", strings.NewReader(head+options+"}"))

			asked := call.AskForUsage()

			if got := string(bytes.Join(call.Body, nil)); got != head+want+"}" || asked != (want != options) {
				t.Fatalf("%s after %d spaces: got %s and %t, want the options %s", options, padding, got, asked, want)
			}
		}
	}
}
