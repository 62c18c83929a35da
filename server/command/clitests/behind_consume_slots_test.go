//go:build unix

package clitests

// These tests are about the option of deploy/haproxy.cfg that gives each server 100 slots for consumes.

import (
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
)

// 200 consumes wait at a mock, which stands for both servers. With the option, HAProxy must then refuse each further
// consume, and nothing else. Without the option, it must refuse nothing.
func TestHAProxyLimitsOnlyConsumesAndOnlyWithItsOption(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "haproxy")
	shipped := withDefault(readFile(t, "../../../deploy/haproxy.cfg"), "http-send-name-header Server-Name")
	for _, test := range []struct {
		name, config  string
		readiness     int
		servers       [2]string
		furtherStatus int
	}{
		{"off", shipped, 200, [2]string{"a", "b"}, 200},
		{"on", withConsumeSlots(shipped), 200, [2]string{"a", "b"}, 503},
		{"on, and no server is ready", withConsumeSlots(shipped), 503, [2]string{"a-unready", "b-unready"}, 503},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			arrivals, finish := make(chan string, 200), make(chan struct{})
			var lastServer atomic.Value
			mock := startMockProxy(t, func(w http.ResponseWriter, r *http.Request) {
				switch {
				case r.URL.Path == "/readyz":
					w.WriteHeader(test.readiness)
				case r.URL.Query().Has("wait"):
					arrivals <- r.Header.Get("Server-Name")
					<-finish
				default:
					lastServer.Store(r.Header.Get("Server-Name"))
				}
			})
			url := startHAProxy(t, test.config, strings.TrimPrefix(mock, "http://"))
			testenv.Await(t, "a consume reaches "+test.servers[0], func() (any, bool) {
				_, err := statusOnNewConnection(http.MethodPost, url+"/v1/consume")
				return []any{lastServer.Load(), err}, lastServer.Load() == test.servers[0]
			})
			var waiters sync.WaitGroup
			defer waiters.Wait()
			defer close(finish)

			waiting := map[string]int{}
			for range cap(arrivals) {
				waiters.Go(func() { expectStatusOf(t, "POST /v1/consume?wait=1m", url, 200) })
				waiting[testenv.Receive(t, "a consume reaches a server", arrivals)]++
			}

			want := map[string]int{test.servers[0]: 100, test.servers[1]: 100}
			if diff := cmp.Diff(want, waiting); diff != "" {
				t.Errorf("consumes at each server (-want +got):\n%s", diff)
			}
			var calls sync.WaitGroup
			for request, want := range map[string]int{
				"POST /v1/consume":                            test.furtherStatus,
				"POST /v1/semaphores/ci%2Flinux/consume":      test.furtherStatus,
				"POST /v1/semaphores/sms/consume?rate=10/h":   test.furtherStatus,
				"POST /permitd/v1/semaphores/sms/consume":     test.furtherStatus,
				"POST /v1/renew":                              200,
				"POST /v1/semaphores/consume/acquire":         200,
				"POST /v1/semaphores/db/acquire?key=/consume": 200,
				"PUT /v1/semaphores/consume":                  200,
				"OPTIONS /v1/consume":                         200,
			} {
				calls.Go(func() { expectStatusOf(t, request, url, want) })
			}
			calls.Wait()
		})
	}
}

// expectStatusOf sends a request such as "POST /v1/renew" to url.
func expectStatusOf(t *testing.T, request, url string, want int) {
	method, path, _ := strings.Cut(request, " ")
	if got, err := statusOnNewConnection(method, url+path); got != want {
		t.Errorf("%s: got %d (%v), want %d", request, got, err, want)
	}
}

// In a spike, an unbounded pool opens a connection for most calls. The server must not pay for those connections, and
// must still learn each caller's address.
func TestHAProxySendsTheConsumesOfNewConnectionsOverOldOnes(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "haproxy")
	const calls = 200
	var mu sync.Mutex
	connections := map[string]bool{}
	mock := startMockProxy(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			return
		}
		if got := strings.Join(r.Header.Values("X-Forwarded-For"), ","); got != "127.0.0.1" {
			t.Errorf("got X-Forwarded-For %q, want 127.0.0.1", got)
		}
		mu.Lock()
		defer mu.Unlock()
		connections[r.RemoteAddr] = true
	})
	url := startHAProxyWithConsumeSlots(t, strings.TrimPrefix(mock, "http://"))
	awaitBalancer(t, url)

	for range calls {
		expectStatusOf(t, "POST /v1/consume", url, 200)
	}

	mu.Lock()
	defer mu.Unlock()
	if len(connections) > calls/2 {
		t.Errorf("%d consumes used %d connections to the server, want at most %d", calls, len(connections), calls/2)
	}
}
