package middleware

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/server/client"
)

// The tests that need a permitd are in server/command/proxy_test.go.

func TestUsageIsFoundHoweverAResponseIsSplit(t *testing.T) {
	const events = "text/event-stream; charset=utf-8"
	huge := `{"usage":{"total":1},"text":"` + strings.Repeat("x", bufferMax) + `"}`
	sources, _ := parseUsageSources(map[string]string{"n": "json:usage.total"})
	for _, test := range []struct{ contentType, body, want string }{
		{"application/json", "{\n\"usage\": {\"total\": 12}\n}", "n:12"},
		{"", `{"usage":{"total":0}}`, "n:0"},
		{"", `{"usage":{"total":"1.5"}}`, "n:2"},
		{"", `{"usage":{"total":-1}}`, ""},
		{"", `{"usage":{"total":1e99}}`, ""},
		{"", `{"usage":{"total":null},"total":3}`, ""},
		{"", `{"usage":{"total":12`, ""},
		{"", huge, ""},
		{events, "data: {\"usage\":{\"total\":1}}\n\ndata:{\"usage\":{\"total\":2}}\n\ndata: {\"usage\":null}\n\ndata: [DONE]\n\n", "n:2"},
		{events, "event: end\r\ndata: {\"usage\":\r\n: comment\r\ndata: {\"total\":3}}\r\n\r\n", "n:3"},
		{events, "data: " + huge + "\r\rdata: {\"usage\":{\"total\":4}}", "n:4"},
		{"application/x-ndjson", "{}\n{\"usage\":{\"total\":5}}\n{}\n", "n:5"},
	} {
		for _, size := range []int{1 + len(test.body)/1000, len(test.body)} {
			m := newUsageMeter(sources, httptest.NewRequest("GET", "/", nil))
			m.begin(test.contentType)
			for part := range slices.Chunk([]byte(test.body), size) {
				if m.write(part); max(len(m.line), len(m.event)) > bufferMax+1 {
					t.Fatal("the buffer is not bounded")
				}
			}
			if got := fmt.Sprint(m.finish(nil)); got != "map["+test.want+"]" {
				t.Errorf("%.60q in parts of %d: %s", test.body, size, got)
			}
		}
	}
}

func TestUsageIsFoundInHeadersAndTrailers(t *testing.T) {
	sources, _ := parseUsageSources(map[string]string{"a": "header:x-a", "b": "header:x-b", "c": "header:x-c"})
	m := newUsageMeter(sources, nil)
	if got := fmt.Sprint(m.finish(http.Header{"X-A": {"1"}, "Trailer:X-B": {"2"}, "X-C": {"NaN"}})); got != "map[a:1 b:2]" {
		t.Error(got)
	}
}

func TestRetryAfterIsSecondsOrADate(t *testing.T) {
	for value, want := range map[string]time.Duration{
		"20": 20 * time.Second, "0.5": time.Second / 2, "99999999999999999999": backoffMax, "": 0, "-1": 0, "NaN": 0,
		"Mon, 01 Jan 2024 10:00:30 GMT": 30 * time.Second, "Mon, 01 Jan 2024 09:00:00 GMT": 0,
	} {
		if got := retryAfter(http.Header{"Retry-After": {value}, "Date": {"Mon, 01 Jan 2024 10:00:00 GMT"}}); got != want {
			t.Errorf("%q: %v", value, got)
		}
	}
}

func TestAttributesAreValidAndHoldNoCredential(t *testing.T) {
	l, err := New(Config{
		Client: &client.Client{}, Semaphore: "s", SecretHeaders: []string{"X-Session"},
		Headers: []string{"Authorization", "X-Api-Key", "X-Session", "X-Max-Tokens", "X-Odd", "X-Missing", "Host"},
	})
	if err != nil {
		t.Fatal(err)
	}
	odd := "\t\xff" + strings.Repeat("ü", 1000)
	r := httptest.NewRequest("POST", "/a/..//v1/%63hat?key=abc", strings.NewReader("hello"))
	r.Header = http.Header{"Authorization": {"abc"}, "X-Api-Key": {"abc"}, "X-Session": {"abc"}, "Cookie": {"abc"}, "X-Max-Tokens": {"9"}, "X-Odd": {odd}}
	const abc = "ba7816bf8f01cfea"
	want := map[string]string{
		"method": "POST", "path": "/v1/chat", "content_length": "5", "client_address": "192.0.2.1", "host": "example.com",
		"authorization": abc, "x-api-key": abc, "x-session": abc, "x-max-tokens": "9", "x-odd": strings.Repeat("ü", 90) + "~" + hash(odd),
	}
	if diff := cmp.Diff(want, l.attributes(r)); diff != "" {
		t.Error(diff)
	}
}

func TestAChunkedBodyHasTheConfiguredContentLength(t *testing.T) {
	l := &Limiter{cfg: Config{Request: client.Request{Attributes: map[string]string{"content_length": "9000"}}}}
	for length, want := range map[int64]string{-1: "9000", 0: "0", 5: "5"} {
		r := httptest.NewRequest("POST", "/", nil)
		r.ContentLength = length
		if got := l.attributes(r)["content_length"]; got != want {
			t.Errorf("length %d: %q", length, got)
		}
	}
}

func TestAnUploadMayBeSlowButMayStallOnlyOnceTheResponseHasBegun(t *testing.T) {
	for name, test := range map[string]struct {
		pause           time.Duration
		duplex, aborted bool
	}{
		"slow":    {pause: bodyTimeout - time.Second},
		"stalled": {pause: time.Hour, aborted: true},
		"duplex":  {pause: time.Hour, duplex: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			source, caller := io.Pipe()
			go func() {
				for range 3 {
					time.Sleep(test.pause)
					_, _ = caller.Write([]byte("x"))
				}
				_ = caller.Close()
			}()
			r, body := readAhead(t.Context(), httptest.NewRequest("POST", "/", source))
			w := &responseWriter{ResponseWriter: httptest.NewRecorder(), request: r, body: body}
			if err := body.start(r); err != nil {
				t.Fatal(err)
			}
			if test.duplex {
				time.AfterFunc(time.Second, w.Flush)
			}
			text, err := io.ReadAll(r.Body)
			_ = source.Close()
			time.Sleep(4 * test.pause)
			synctest.Wait()
			if errors.Is(err, ErrIncompleteBody) != test.aborted || w.aborted() != test.aborted || !test.aborted && string(text) != "xxx" {
				t.Errorf("%s: %q, %v, aborted %v", name, text, err, w.aborted())
			}
		})
	}
}
