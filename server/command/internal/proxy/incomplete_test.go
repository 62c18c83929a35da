package proxy

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// These tests cover responses of language models whose usage is missing or scattered, or whose body names a delay.
// The fixture is in proxy_test.go. withModelLimits charges each call to the semaphore svc/MODEL. The upstream scripted
// echoes the request's body, with the status and the headers in the query, so a test sends the response that it needs.

// tenTokens is a JSON string of 40 bytes. The estimate is one token for four bytes.
const tenTokens = `"0123456789012345678901234567890123456789"`

// textDeltas has an event with ten tokens of output in each format of streams.
var textDeltas = map[string]string{
	"chat":         `{"choices":[{"delta":{"role":"assistant","content":` + tenTokens + `}}],"model":"a long name"}`,
	"reasoning":    `{"choices":[{"delta":{"reasoning_content":` + tenTokens + `}}]}`,
	"tool":         `{"choices":[{"delta":{"tool_calls":[{"function":{"arguments":` + tenTokens + `}}]}}]}`,
	"completions":  `{"choices":[{"text":` + tenTokens + `}]}`,
	"responses":    `{"type":"response.output_text.delta","delta":` + tenTokens + `}`,
	"anthropic":    `{"type":"content_block_delta","delta":{"type":"text_delta","text":` + tenTokens + `}}`,
	"gemini":       `{"candidates":[{"content":{"parts":[{"text":` + tenTokens + `}]}}]}`,
	"interactions": `{"event_type":"step.delta","delta":{"type":"text","text":` + tenTokens + `}}`,
	"ollama":       `{"message":{"role":"assistant","content":` + tenTokens + `}}`,
}

// Each stream delivers 100 tokens of text for a prompt of 50, and never states that. A caller that leaves pays at
// least its estimate, which includes max_tokens.
func TestAStreamWithoutUsagePaysItsInputAndTheOutputThatPassed(t *testing.T) {
	t.Parallel()
	const failure = `{"error":{"message":"overloaded"}}`
	ends := map[string]struct {
		lastEvent    string
		maxTokens    int
		callerLeaves bool
		cost         int64
	}{
		"fails":       {lastEvent: failure, cost: 150},
		"fails-early": {lastEvent: failure, maxTokens: 1000, cost: 150},
		"zeros":       {lastEvent: `{"usage":{"prompt_tokens":0,"completion_tokens":0}}`, cost: 150},
		"silent":      {lastEvent: `{}`, cost: 150},
		"left":        {lastEvent: `{}`, callerLeaves: true, cost: 150},
		"left-early":  {lastEvent: `{}`, callerLeaves: true, maxTokens: 1000, cost: 1050},
	}
	upstream := serve(t, func(w http.ResponseWriter, r *http.Request) {
		must(io.ReadAll(r.Body))
		w.Header().Set("Content-Type", "text/event-stream")
		end := ends[r.FormValue("end")]
		output := strings.Repeat("data: "+textDeltas[r.FormValue("format")]+"\n\n", 10)
		fmt.Fprint(w, output, "data: "+end.lastEvent+"\n\n.") // The dot tells the caller that it has all events.
		w.(http.Flusher).Flush()
		if end.callerLeaves {
			<-r.Context().Done()
		}
	})
	f := start(t, upstream, withModelLimits)

	prompt := strings.Repeat("x", 200)
	for format := range textDeltas {
		for name, end := range ends {
			model := format + "-" + name
			body := fmt.Sprintf(`{"model":%q,"max_tokens":%d,"input":%q}`, model, end.maxTokens, prompt)
			response := must(send(t.Context(), "POST", f.url+"?format="+format+"&end="+name, body))
			var got bytes.Buffer
			for !bytes.HasSuffix(got.Bytes(), []byte("\n.")) {
				must(io.CopyN(&got, response.Body, 1))
			}
			if !end.callerLeaves {
				must(io.ReadAll(response.Body))
			}
			_ = response.Body.Close()
			f.expectSpent("svc/"+model, end.cost)
		}
	}
	if !t.Failed() {
		f.awaitMetrics(fmt.Sprint(`missing_usage_total{budget="tokens"} `, len(textDeltas)*len(ends)))
	}
}

// The totals of 20 + 4 tokens leave out the two compactions, of 1,230 and 5,000. The stream reports all that twice,
// and then raises its output from 4 to 5.
func TestAnthropicsCompactionIsChargedOnce(t *testing.T) {
	t.Parallel()
	const usage = `"usage":{"input_tokens":20,"iterations":[` +
		`{"input_tokens":1000,"cache_read_input_tokens":200,"output_tokens":30,"type":"compaction"},` +
		`{"type":"message","input_tokens":20,"output_tokens":4},` +
		`{"type":"compaction","cache_creation_input_tokens":5000}],"output_tokens":4}`
	f := start(t, serve(t, scripted), withModelLimits)
	f.expectStatus(200, "POST", f.url, `{"model":"whole",`+usage+`}`)
	f.expectSpent("svc/whole", 6254)
	f.expectStatus(200, "POST", f.url+"?Content-Type=application/x-ndjson",
		`{"model":"stream"}`+"\n"+`{"type":"message_start","message":{`+usage+"}}\n"+
			`{"type":"message_delta",`+usage+"}\n"+
			`{"type":"message_delta","usage":{"output_tokens":5,"iterations":null}}`+"\n")
	f.expectSpent("svc/stream", 6255)
}

func TestGeminisDelayInTheBodyOfARefusalBacksOff(t *testing.T) {
	t.Parallel()
	const refusal = `{"error": {"code": 429, "details": [` +
		`{"@type": "type.googleapis.com/google.rpc.RetryInfo", "retryDelay": "600.5s"}]}}`
	var compressed strings.Builder
	zip := gzip.NewWriter(&compressed)
	must(io.WriteString(zip, refusal))
	must(0, zip.Close())
	f := start(t, serve(t, scripted), func(c *Config) { c.NameBy = "path" }) // The path /a has the semaphore svc//a.
	for name, test := range map[string]struct {
		status      int
		query, body string
		want        time.Duration
	}{
		"plain":  {429, "", refusal, 10 * time.Minute},
		"stream": {429, "&Content-Type=text/event-stream", "[" + refusal + "]", 10 * time.Minute},
		"gzip":   {429, "&Content-Encoding=gzip", compressed.String(), 10 * time.Minute},
		"header": {429, "&Retry-After=1200", refusal, 20 * time.Minute},
		"huge":   {503, "", strings.Replace(refusal, "600.5", "99999999999999999999", 1), time.Hour},
		"quoted": {200, "", refusal, 0},
	} {
		url := fmt.Sprintf("%s/%s?status=%d%s", f.url, name, test.status, test.query)
		mustCall(t, "POST", url, test.body)

		f.awaitFree("svc//" + name)
		got := time.Duration(f.status("svc//"+name).BackoffMS) * time.Millisecond
		if got.Round(5*time.Minute) != test.want {
			t.Errorf("%s: a backoff of %v, want %v", name, got, test.want)
		}
	}
}

func TestADelayInTheTextOfAnErrorBacksOffAndOneInAModelsTextDoesNot(t *testing.T) {
	t.Parallel()
	const (
		events  = "Content-Type=text/event-stream"
		limited = `"code":"rate_limit_exceeded",` +
			`"message":"Too many tokens a minute. Please try again in 10m0.2s. See the manual."`
		failure = `{"error":{` + limited + `}}`
		gemini  = `{"error":{"message":"Over the quota.\nPlease retry in 600.5s.","code":"too_many_requests"}}`
	)
	stream := func(documents ...string) string { return "data: " + strings.Join(documents, "\n\ndata: ") + "\n\n" }
	f := start(t, serve(t, scripted), noWait, func(c *Config) { c.NameBy = "path" })
	for name, test := range map[string]struct {
		method, query string // Default: a POST whose response is a stream of events.
		body          string
		backsOff      bool
	}{
		"error-event": {backsOff: true, body: stream(`{"type":"error",` + limited + `}`)},
		"nested": {backsOff: true, body: stream(
			`{"type":"error","error":{`+limited+`}}`,
			`{"type":"response.failed","response":{"error":null}}`,
		)},
		"failed": {backsOff: true, body: stream(
			`{"type":"response.created"}`,
			`{"response":`+failure+`,"type":"response.failed"}`,
		)},
		"chat":          {backsOff: true, body: stream(`{"choices":[{}]}`, failure, "[DONE]")},
		"gemini":        {backsOff: true, query: "status=429", body: gemini},
		"gemini-stream": {backsOff: true, query: "status=429&" + events, body: "event: error\n" + stream(gemini)},

		"delta":    {body: stream(fmt.Sprintf(`{"type":"response.output_text.delta","delta":%q}`, failure))},
		"tool":     {body: stream(`{"type":"response.output_item.done","item":` + failure + `}`)},
		"no-error": {body: stream(`{` + limited + `}`)},
		"quoted": {
			body: stream(`{"type":"error","code":"invalid_prompt","message":"Bad value: try again in 10m"}`),
		},
		"two-events": {body: stream(`{"message":"try again in 10m"}`, `{"type":"error","code":"rate_limit_exceeded"}`)},
		"text-in-429": {
			query: "status=429", body: `{"error":{"message":"Slow down.","failed_generation":"try again in 10m"}}`,
		},
		"data-rows": {query: "Content-Type=application/x-ndjson", body: failure + "\n"},
		"replayed":  {method: "GET", body: stream(`{"type":"error",` + limited + `}`)},
	} {
		url := f.url + "/" + name + "?" + cmp.Or(test.query, events)
		mustCall(t, cmp.Or(test.method, "POST"), url, test.body)

		f.awaitFree("svc//" + name)
		backoff := time.Duration(f.status("svc//"+name).BackoffMS) * time.Millisecond
		if test.backsOff && backoff.Round(5*time.Minute) == 10*time.Minute {
			f.expectStatus(429, "POST", f.url+"/"+name, "")
		} else if test.backsOff || backoff != 0 {
			t.Errorf("%s: got a backoff of %v, want about 10m if it backs off (%v), or else none",
				name, backoff, test.backsOff)
		}
	}
}
