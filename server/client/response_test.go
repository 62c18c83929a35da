package client

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// handlerTransport answers every request itself, without a network.
type handlerTransport http.HandlerFunc

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	recorder := httptest.NewRecorder()
	h(recorder, r)
	response := recorder.Result()
	response.Request = r
	return response, nil
}

func clientOfHandler(t *testing.T, url string, h handlerTransport) *Client {
	c, err := New(Config{URL: url, Headers: "Access-Secret: s3c", HTTP: &http.Client{Transport: h}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func TestHeadersFollowNoRedirectToAnotherServer(t *testing.T) {
	for _, test := range []struct {
		hops []string
		want string
	}{
		{[]string{"http://a.test", "http://a.test/moved"}, "s3c"},
		{[]string{"http://a.test", "https://A.test"}, "s3c"},
		{[]string{"https://a.test", "http://a.test"}, ""},
		{[]string{"https://a.test", "https://a.test:8443"}, ""},
		{[]string{"https://a.test", "https://sub.a.test"}, ""},
		{[]string{"http://a.test", "https://b.test", "https://b.test/again"}, ""},
	} {
		var got string
		rest := test.hops
		c := clientOfHandler(t, test.hops[0], func(w http.ResponseWriter, r *http.Request) {
			got = r.Header.Get("Access-Secret")
			rest = rest[1:]
			if len(rest) > 0 {
				http.Redirect(w, r, rest[0]+"/v1/policies/p", http.StatusTemporaryRedirect)
			} else {
				w.WriteHeader(http.StatusNoContent)
			}
		})
		if err := c.DeletePolicy(t.Context(), "p"); err != nil || got != test.want {
			t.Errorf("%v: got the header %q and the error %v, want %q and none", test.hops, got, err, test.want)
		}
	}
}

func TestGrantRetriesAMissingRouteWithinItsWaitOnceTheURLHasWorked(t *testing.T) {
	for _, test := range []struct {
		worked  bool
		request Request
		want    time.Duration
	}{
		{false, Request{Wait: time.Minute}, 0},
		{true, Request{Wait: time.Minute}, 30 * time.Second},
		{true, Request{Wait: 3 * time.Second}, 3 * time.Second},
		{true, Request{Wait: time.Minute, Timeout: 10 * time.Second}, 9 * time.Second},
		{true, Request{Wait: NoWait}, 0},
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			c := clientOfHandler(t, "http://a.test", func(w http.ResponseWriter, r *http.Request) {
				if test.worked && r.Method == http.MethodDelete {
					w.WriteHeader(http.StatusNoContent)
				} else {
					http.NotFound(w, r)
				}
			})
			_ = c.DeletePolicy(t.Context(), "p")
			began := time.Now()
			_, err := c.Grant(t.Context(), "db", test.request)
			if took := time.Since(began); took != test.want || !isMissingRoute(err) || IsUnavailable(err) {
				t.Errorf("got %v after %v, want the 404 after %v", err, took, test.want)
			}
		})
	}
}

func TestTheTokenNeverFollowsFromHTTPSToHTTP(t *testing.T) {
	for route, want := range map[string]string{
		"http://a.test http://a.test:81":               "Bearer t",
		"http://a.test https://a.test":                 "Bearer t",
		"https://a.test https://sub.a.test:8443":       "Bearer t",
		"https://a.test http://a.test":                 "",
		"https://a.test HTTP://a.test http://a.test/b": "",
		"https://a.test http://a.test https://a.test":  "",
		"http://a.test https://a.test http://a.test":   "",
	} {
		var got string
		hops := strings.Fields(route)
		c := clientOfHandler(t, hops[0], func(w http.ResponseWriter, r *http.Request) {
			got = r.Header.Get("Authorization")
			hops = hops[1:]
			if len(hops) > 0 {
				http.Redirect(w, r, hops[0]+"/v1/policies/p", http.StatusTemporaryRedirect)
			} else {
				w.WriteHeader(http.StatusNoContent)
			}
		})
		c.servers.token.last.Store(new("t"))
		if err := c.DeletePolicy(t.Context(), "p"); err != nil || got != want {
			t.Errorf("%s: got the header %q and the error %v, want %q and none", route, got, err, want)
		}
	}
}
