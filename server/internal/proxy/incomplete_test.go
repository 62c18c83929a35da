package proxy

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// Each stream delivers 100 tokens of text for a prompt of 50, and never states that.
func TestAStreamWithoutUsagePaysItsInputAndTheOutputThatPassed(t *testing.T) {
	t.Parallel()
	const text = `"0123456789012345678901234567890123456789"`
	deltas := map[string]string{
		"chat":         `{"choices":[{"delta":{"role":"assistant","content":` + text + `}}],"model":"a long name"}`,
		"reasoning":    `{"choices":[{"delta":{"reasoning_content":` + text + `}}]}`,
		"tool":         `{"choices":[{"delta":{"tool_calls":[{"function":{"arguments":` + text + `}}]}}]}`,
		"completions":  `{"choices":[{"text":` + text + `}]}`,
		"responses":    `{"type":"response.output_text.delta","delta":` + text + `}`,
		"anthropic":    `{"type":"content_block_delta","delta":{"type":"text_delta","text":` + text + `}}`,
		"gemini":       `{"candidates":[{"content":{"parts":[{"text":` + text + `}]}}]}`,
		"interactions": `{"event_type":"step.delta","delta":{"type":"text","text":` + text + `}}`,
		"ollama":       `{"message":{"role":"assistant","content":` + text + `}}`,
	}
	const failure = `{"error":{"message":"overloaded"}}`
	ends := map[string]struct {
		event, maximum string
		cost           int64
	}{
		"fails":       {failure, "0", 150},
		"fails-early": {failure, "1000", 150},
		"zeros":       {`{"usage":{"prompt_tokens":0,"completion_tokens":0}}`, "0", 150},
		"silent":      {`{}`, "0", 150},
		"left":        {`{}`, "0", 150},
		"left-early":  {`{}`, "1000", 1050},
	}
	r := start(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
		must(io.ReadAll(r.Body))
		w.Header().Set("Content-Type", "text/event-stream")
		end := r.FormValue("end")
		fmt.Fprint(w, strings.Repeat("data: "+deltas[r.FormValue("of")]+"\n\n", 10), "data: "+ends[end].event+"\n\n.")
		w.(http.Flusher).Flush()
		if strings.HasPrefix(end, "left") {
			<-r.Context().Done()
		}
	}), withModelLimits)
	for of := range deltas {
		for name, end := range ends {
			body := fmt.Sprintf(`{"model":"%s-%s","max_tokens":%s,"input":%q}`, of, name, end.maximum, strings.Repeat("x", 200))
			response := must(send(t.Context(), "POST", r.url+"?of="+of+"&end="+name, body))
			for got := []byte{}; !bytes.HasSuffix(got, []byte("\n.")); {
				got = append(got, must(io.ReadAll(io.LimitReader(response.Body, 1)))[0])
			}
			if !strings.HasPrefix(name, "left") {
				must(io.ReadAll(response.Body))
			}
			_ = response.Body.Close()
			r.expectSpent("svc/"+of+"-"+name, end.cost)
		}
	}
	if !t.Failed() {
		r.awaitMetrics(fmt.Sprint(`missing_usage_total{budget="tokens"} `, len(deltas)*len(ends)))
	}
}

func TestAnthropicsCompactionIsChargedOnce(t *testing.T) {
	t.Parallel()
	const usage = `"usage":{"input_tokens":20,"iterations":[{"input_tokens":1000,"cache_read_input_tokens":200,"output_tokens":30,"type":"compaction"},` +
		`{"type":"message","input_tokens":20,"output_tokens":4},{"type":"compaction","cache_creation_input_tokens":5000}],"output_tokens":4}`
	r := start(t, serve(t, scripted), withModelLimits)
	r.expectStatus(200, "POST", r.url, `{"model":"whole",`+usage+`}`)
	r.expectSpent("svc/whole", 6254)
	r.expectStatus(200, "POST", r.url+"?Content-Type=application/x-ndjson", `{"model":"stream"}`+"\n"+`{"type":"message_start","message":{`+usage+"}}\n"+
		`{"type":"message_delta",`+usage+"}\n"+`{"type":"message_delta","usage":{"output_tokens":5,"iterations":null}}`+"\n")
	r.expectSpent("svc/stream", 6255)
}

func TestGeminisDelayInTheBodyOfARefusalBacksOff(t *testing.T) {
	t.Parallel()
	const refusal = `{"error": {"code": 429, "details": [{"@type": "type.googleapis.com/google.rpc.RetryInfo", "retryDelay": "600.5s"}]}}`
	var compressed strings.Builder
	zip := gzip.NewWriter(&compressed)
	must(io.WriteString(zip, refusal))
	must(0, zip.Close())
	r := start(t, serve(t, scripted), func(c *Config) { c.NameBy = "path" })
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
		response := must(send(t.Context(), "POST", fmt.Sprintf("%s/%s?status=%d%s", r.url, name, test.status, test.query), test.body))
		must(io.ReadAll(response.Body))
		r.awaitFree("svc//" + name)
		if got := time.Duration(r.status("svc//"+name).BackoffMS) * time.Millisecond; got.Round(5*time.Minute) != test.want {
			t.Errorf("%s: a backoff of %v, want %v", name, got, test.want)
		}
	}
}

func TestADelayInTheTextOfAnErrorBacksOffAndOneInAModelsTextDoesNot(t *testing.T) {
	t.Parallel()
	const (
		events  = "Content-Type=text/event-stream"
		limited = `"code":"rate_limit_exceeded","message":"Too many tokens a minute. Please try again in 10m0.2s. See the manual."`
		gemini  = `{"error":{"message":"Over the quota.\nPlease retry in 600.5s.","code":"too_many_requests"}}`
	)
	stream := func(documents ...string) string { return "data: " + strings.Join(documents, "\n\ndata: ") + "\n\n" }
	r := start(t, serve(t, scripted), noWait, func(c *Config) { c.NameBy = "path" })
	for name, test := range map[string]struct {
		method, query, body string
		backsOff            bool
	}{
		"error-event":   {"POST", events, stream(`{"type":"error",` + limited + `}`), true},
		"nested":        {"POST", events, stream(`{"type":"error","error":{`+limited+`}}`, `{"type":"response.failed","response":{"error":null}}`), true},
		"failed":        {"POST", events, stream(`{"type":"response.created"}`, `{"response":{"error":{`+limited+`}},"type":"response.failed"}`), true},
		"chat":          {"POST", events, stream(`{"choices":[{}]}`, `{"error":{`+limited+`}}`, "[DONE]"), true},
		"gemini":        {"POST", "status=429", gemini, true},
		"gemini-stream": {"POST", "status=429&" + events, "event: error\n" + stream(gemini), true},

		"delta":       {"POST", events, stream(fmt.Sprintf(`{"type":"response.output_text.delta","delta":%q}`, `{"error":{`+limited+`}}`)), false},
		"tool":        {"POST", events, stream(`{"type":"response.output_item.done","item":{"error":{` + limited + `}}}`), false},
		"no-error":    {"POST", events, stream(`{` + limited + `}`), false},
		"quoted":      {"POST", events, stream(`{"type":"error","code":"invalid_prompt","message":"Bad value: try again in 10m"}`), false},
		"two-events":  {"POST", events, stream(`{"message":"try again in 10m"}`, `{"type":"error","code":"rate_limit_exceeded"}`), false},
		"text-in-429": {"POST", "status=429", `{"error":{"message":"Slow down.","failed_generation":"try again in 10m"}}`, false},
		"data-rows":   {"POST", "Content-Type=application/x-ndjson", `{"error":{` + limited + "}}\n", false},
		"replayed":    {"GET", events, stream(`{"type":"error",` + limited + `}`), false},
	} {
		must(io.ReadAll(must(send(t.Context(), test.method, r.url+"/"+name+"?"+test.query, test.body)).Body))
		r.awaitFree("svc//" + name)
		backoff := time.Duration(r.status("svc//"+name).BackoffMS) * time.Millisecond
		if test.backsOff && backoff.Round(5*time.Minute) == 10*time.Minute {
			r.expectStatus(429, "POST", r.url+"/"+name, "")
		} else if test.backsOff || backoff != 0 {
			t.Errorf("%s: got a backoff of %v, want about 10m if it backs off (%v), or else none",
				name, backoff, test.backsOff)
		}
	}
}
