package compat

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

const (
	opsToken  = "Authorization: Bearer ops-token"
	plainText = "Accept: text/plain"
)

// oddRequest is a request that a router or a middleware may get wrong. line is "METHOD /target".
type oddRequest struct {
	line    string
	headers []string
}

func oddRequests() (requests []oddRequest) {
	add := func(line string, headers ...string) { requests = append(requests, oddRequest{line, headers}) }

	// No request here changes anything: its subject is missing, it asks for too many permits, or its method is wrong.
	for _, path := range []string{
		"/nothing", "/nothing/deeper", "/v1", "/v1/", "/v1/nothing", "/healthz/", "/readyz/", "/v1/ws",
		"/v1/replica", "/v1/upgrade", "/v1/acquire", "/v1/acquire/", "/v1/release", "/v1/semaphores/",
		"/v1/semaphores//acquire", "/v1/semaphores/none/", "/v1/semaphores/none/acquire", "/v1/semaphores/none/acquire/",
		"/v1/semaphores/none/nothing", "/v1/semaphores/none/leases/x", "/v1/semaphores/none/leases/x/y/z",
		"/v1/semaphores/../acquire", "/v1/templates/none", "/v1/policies/none", "/fleetlock/v1/pre-reboot",
		"/fleetlock/v1/",
	} {
		for _, method := range []string{"GET", "HEAD", "OPTIONS", "POST", "DELETE", "PROPFIND", "BREW"} {
			add(method + " " + path)
			add(method+" "+path, opsToken)
		}
	}
	for _, name := range []string{
		"team:db", "team%3Adb", "team%3adb", "a%2Fb|c", "a%2Fb%7Cc", "a%252Fb", "100%25", "%C3%A4", "%FF", "%zz", "a+b",
		"-", "-?name=..", "-?name=team:db", "-?name=", "%2D?name=team:db", "team:db?name=other",
	} {
		name, query, _ := strings.Cut(name, "?")
		add("GET /v1/semaphores/"+name+"/waiters?"+query, opsToken)
		add("GET /v1/semaphores/"+name+"/leases?"+query, opsToken)
		add("POST /v1/semaphores/"+name+"/acquire?permits=2&"+query, opsToken)
		add("GET /v1/templates/"+name+"/balances?"+query, opsToken)
		add("DELETE /v1/policies/"+name+"?"+query, opsToken, plainText)
	}
	add("GET /v1/policies?pretty", opsToken)
	add("GET /v1/policies?colour=red", opsToken)
	add("HEAD /v1/policies?colour=red", opsToken)
	add("GET /v1/policies?count=%zz", opsToken)
	add("GET /v1/policies", "Authorization: Bearer wrong")
	add("GET /v1/policies", plainText)
	add("GET /v1/policies", opsToken, "X-Request-Id: mine")
	add("GET /v1/policies", opsToken, "X-Request-Id: not mine")
	add("GET /v1/policies", opsToken, "X-Request-Id: "+strings.Repeat("x", 65))
	add("GET /v1/policies", opsToken, "Origin: https://other.example")
	add("GET /v1/policies", opsToken, "Origin: https://app.example")
	add("OPTIONS /v1/release", "Origin: https://app.example", "Access-Control-Request-Method: POST")
	add("OPTIONS /nothing", "Origin: https://other.example", "Access-Control-Request-Method: POST")
	add("DELETE /v1/semaphores/team:db/leases/0123456789abcdef.0123456789abcdef01234567", opsToken)
	add("GET /v1/ws", opsToken, "Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13",
		"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==")
	return requests
}

// The same odd requests go to a leader and a follower of the last release, and to those of this tree. The responses,
// the metrics of requests and the log of requests must be the same.
func TestOddRequestsAreServedAsByTheLastRelease(t *testing.T) {
	t.Parallel()
	want := observeOddRequests(t, released.Last.NeedProgram(t))
	rewordRefusalOfLink(want)

	got := observeOddRequests(t, current)

	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-%s +this tree):\n%s", released.Last, diff)
	}
}

// rewordRefusalOfLink accepts one difference from 0.25. The 403 for a client that calls the servers' link says "servers"
// instead of "replicas", so its body is one byte shorter. A response to HEAD shows only that length.
func rewordRefusalOfLink(responses map[string]string) {
	length := regexp.MustCompile(`Content-Length: (\d+)`)
	for request, response := range responses {
		if strings.Contains(request, " /v1/replica ") && strings.HasPrefix(response, "403") {
			old := length.FindStringSubmatch(response)
			responses[request] = strings.NewReplacer(
				"this is for replicas of the cluster", "this is for servers of the cluster",
				old[0], fmt.Sprint("Content-Length: ", must(strconv.Atoi(old[1]))-1),
			).Replace(response)
		}
	}
}

// observeOddRequests starts two servers of a program, and returns all that they show for the odd requests.
func observeOddRequests(t *testing.T, program string) map[string]string {
	redis := redistest.Start(t)
	tokens := testenv.TempFile(t, fmt.Sprintf("- {name: ops, sha256: %x, scopes: [lease, operate, read]}\n",
		sha256.Sum256([]byte("ops-token"))))
	start := func() *launch.Server {
		s := launch.NewServer(t)
		s.Start(program, "--redis", redis.Addr, "--advertise", s.Addr, "--tokens", tokens, "--log-requests",
			"--allow-origin", "https://app.example")
		s.AwaitReady()
		return s
	}
	leader := start()
	follower := start()
	for _, target := range []string{"team:db?", "a%2Fb%7Cc?", "100%25?", "-?name=..&", "-?", "busy?"} {
		created := sendRaw(t, leader, "PUT /v1/semaphores/"+target+"limit=1", opsToken).transcript()
		if !strings.HasPrefix(created, "201") {
			t.Fatalf("got %s, want the new semaphore %s", created, target)
		}
	}

	seen := map[string]string{}
	servers := map[string]*launch.Server{"leader": leader, "follower": follower}
	for role, s := range servers {
		for _, r := range oddRequests() {
			seen[fmt.Sprint(role, " ", r)] = sendRaw(t, s, r.line, r.headers...).transcript()
		}
		seen[role+" half-closed"] = halfCloseWhileWaiting(t, s)
	}
	for role, s := range servers {
		seen[role+" metrics"] = sortedLines(t, requestCounts, sendRaw(t, s, "GET /metrics", opsToken).transcript())
	}
	for _, role := range []string{"follower", "leader"} {
		servers[role].Stop(syscall.SIGTERM) // The log is complete only after a stop.
		seen[role+" log"] = sortedLines(t, requestLogs, servers[role].Log())
	}
	return seen
}

// halfCloseWhileWaiting lets two clients close their sending half while they wait. The first is refused, and the
// second is granted. It returns their statuses.
func halfCloseWhileWaiting(t *testing.T, s *launch.Server) string {
	const busy = "POST /v1/semaphores/busy"
	release := func(granted *http.Response) {
		lease := strings.TrimSpace(string(must(io.ReadAll(granted.Body))))
		r := must(http.NewRequest("POST", s.URL+"/v1/release", strings.NewReader("lease="+lease)))
		testenv.NoError(t, must(testenv.HTTP.Do(r)).Body.Close())
	}
	holder := sendRaw(t, s, busy+"/acquire?ttl=1h", opsToken, plainText).finalResponse()

	refused := sendRaw(t, s, busy+"/acquire?wait=50ms", opsToken)
	testenv.NoError(t, refused.conn.CloseWrite())
	refusal := refused.finalResponse()

	granted := sendRaw(t, s, busy+"/acquire?wait=1m", opsToken, plainText)
	testenv.NoError(t, granted.conn.CloseWrite())
	probe := granted.nextResponse()
	release(holder)
	grant := granted.finalResponse()
	release(grant)

	return fmt.Sprint(refusal.StatusCode, probe.StatusCode, grant.StatusCode)
}

// rawRequest is a request that has been written to a connection of its own, so that no HTTP client repairs it.
type rawRequest struct {
	t      *testing.T
	method string
	conn   *net.TCPConn
	reader *bufio.Reader
}

func sendRaw(t *testing.T, s *launch.Server, line string, headers ...string) *rawRequest {
	conn := must(net.Dial("tcp", s.Addr)).(*net.TCPConn)
	t.Cleanup(func() { _ = conn.Close() })
	testenv.NoError(t, conn.SetDeadline(time.Now().Add(waitTimeout)))
	lines := append([]string{line + " HTTP/1.1", "Host: localhost"}, headers...)
	must(io.WriteString(conn, strings.Join(lines, "\r\n")+"\r\n\r\n"))
	method, _, _ := strings.Cut(line, " ")
	return &rawRequest{t: t, method: method, conn: conn, reader: bufio.NewReader(conn)}
}

func (r *rawRequest) nextResponse() *http.Response {
	response, err := http.ReadResponse(r.reader, &http.Request{Method: r.method})
	testenv.NoError(r.t, err)
	return response
}

func (r *rawRequest) finalResponse() *http.Response {
	for {
		if response := r.nextResponse(); response.StatusCode != http.StatusProcessing {
			return response
		}
	}
}

// transcript returns the final response as text, and closes the connection.
func (r *rawRequest) transcript() string {
	defer func() { _ = r.conn.Close() }()
	response := r.finalResponse()
	var text strings.Builder
	fmt.Fprintln(&text, response.Status, response.TransferEncoding)
	testenv.NoError(r.t, response.Header.WriteSubset(&text, map[string]bool{"Date": true}))
	must(io.Copy(&text, response.Body))
	return varying.ReplaceAllString(text.String(), "…")
}

var (
	// varying matches what differs between two runs: a generated request id, and the duration in a log line.
	varying = regexp.MustCompile(`\b[a-z2-7]{8}-[0-9a-z]{1,3}\r?(?m:$)|took=\S+`)
	// timingDependent matches the lines about requests whose number depends on the machine's speed.
	timingDependent = regexp.MustCompile(`/readyz|/v1/replica.*\b101\b|\b101\b.*/v1/replica`)

	requestCounts = regexp.MustCompile(`permitd_http_request_duration_seconds_count.*`)
	requestLogs   = regexp.MustCompile(`request method=.*`)
)

// sortedLines returns the matches of a pattern, without what differs between two runs.
func sortedLines(t *testing.T, pattern *regexp.Regexp, text string) string {
	lines := pattern.FindAllString(varying.ReplaceAllString(text, "…"), -1)
	lines = slices.DeleteFunc(lines, timingDependent.MatchString)
	if len(lines) == 0 {
		t.Fatalf("got no line that matches %s in:\n%s", pattern, text)
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}
