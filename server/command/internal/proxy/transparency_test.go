package proxy

import (
	"bufio"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/middleware"
)

// Neither the proxy nor the middleware may change an exchange. Unusual requests are sent as raw bytes to the handler
// mirror, directly and through each of them, and the transcripts must be equal. The fixture is in proxy_test.go.

// mirror does what the path says, and by default tells the caller what a handler sees.
func mirror(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	control := http.NewResponseController(w)
	switch r.URL.Path {
	case "/hints":
		h.Set("Link", "</a.css>")
		w.WriteHeader(http.StatusEarlyHints)
	case "/trailers":
		h.Set("Trailer", "Announced")
		_ = control.Flush()
		defer h.Set("Announced", "1")
		defer h.Set(http.TrailerPrefix+"Surprise", "2")
	case "/untyped":
		h["Content-Type"], h["Set-Cookie"] = nil, []string{"a=1", "b=2"}
	case "/encoded":
		h.Set("Content-Encoding", "gzip")
	case "/cut":
		_ = control.Flush()
		fmt.Fprint(w, "part")
		_ = control.Flush()
		panic(http.ErrAbortHandler)
	case "/silent":
		return
	case "/empty":
		w.WriteHeader(http.StatusNoContent)
		return
	case "/refuse":
		w.WriteHeader(http.StatusUnauthorized)
		return
	case "/file":
		h.Set("Etag", `"1"`)
		http.ServeContent(w, r, "a.txt", time.Time{}, strings.NewReader("0123456789"))
		return
	case "/form":
		fmt.Fprint(w, r.ParseMultipartForm(0), len(r.MultipartForm.File))
		return
	case "/tunnel":
		conn, buffers, _ := control.Hijack()
		fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
		text, _ := io.ReadAll(buffers)
		_, _ = conn.Write(text)
		_ = conn.Close()
		return
	}
	body, err := io.ReadAll(r.Body)
	fmt.Fprintln(w, r.Method, r.Host, r.RequestURI, r.ContentLength, crc32.ChecksumIEEE(body), err, r.Trailer)
	_ = r.Header.WriteSubset(w, map[string]bool{
		"X-Forwarded-For": true, "X-Forwarded-Host": true, "X-Forwarded-Proto": true, "Accept-Encoding": true,
	})
}

// rawRequest is a request as it is on the wire. With halfClose, the caller closes its sending side after it.
type rawRequest struct {
	line, headers, body string
	halfClose           bool
}

// transcript returns all that a caller sees, and whether its connection can be used again.
func (q rawRequest) transcript(url string) string {
	conn := must(net.Dial("tcp", strings.TrimPrefix(url, "http://"))).(*net.TCPConn)
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	if !strings.Contains(q.line, "HTTP/") {
		q.line += " HTTP/1.1"
	}
	text := q.line + "\r\nHost: svc\r\n" + strings.ReplaceAll(q.headers, "\n", "\r\n") + "\r\n"
	if !strings.Contains(q.headers, "Expect") {
		text += q.body
	}
	fmt.Fprint(conn, text)
	if q.halfClose {
		_ = conn.CloseWrite()
	}
	var seen strings.Builder
	for in := bufio.NewReader(conn); ; {
		r, err := http.ReadResponse(in, &http.Request{Method: strings.Fields(q.line)[0]})
		if err != nil {
			return seen.String() + err.Error()
		}
		if r.StatusCode == http.StatusSwitchingProtocols {
			fmt.Fprint(conn, " and late")
			_ = conn.CloseWrite()
			r.Body = io.NopCloser(in)
			r.Close = true
		}
		body, err := io.ReadAll(r.Body)
		r.Header.Del("Date")
		fmt.Fprintf(&seen, "%s %v %v %q %v %v, close %v\n",
			r.Status, r.Header, r.TransferEncoding, body, err, r.Trailer, r.Close)
		switch {
		case r.StatusCode == http.StatusContinue:
			fmt.Fprint(conn, q.body)
		case r.Close || q.halfClose:
			return seen.String()
		case r.StatusCode >= http.StatusOK:
			fmt.Fprint(conn, "GET /silent HTTP/1.1\r\nHost: svc\r\n\r\n")
			next, _ := in.ReadString('\n')
			return seen.String() + next
		}
	}
}

// halfCloseWait is the middleware's: a request that gets a free permit sooner has not waited.
const halfCloseWait = 250 * time.Millisecond

// withLength returns a request whose body has a Content-Length.
func withLength(line, headers, body string) rawRequest {
	return rawRequest{line: line, headers: fmt.Sprintf("%sContent-Length: %d\n", headers, len(body)), body: body}
}

func unusualRequests() []rawRequest {
	const chunked = "Transfer-Encoding: chunked\n"
	const chunks = "1\r\n{\r\n1\r\n}\r\n0\r\n"
	return []rawRequest{
		{line: "GET /a%2Fb//../c?x=1;y&%zz", headers: "A: 1\nA: 2\nEmpty:\nTe: trailers\n"},
		{line: "GET /?"},
		{line: "GET / HTTP/1.0"},
		{line: "HEAD /file"},
		{line: "GET /file", headers: "Range: bytes=2-4\n"},
		{line: "GET /file", headers: "If-None-Match: \"1\"\n"},
		{line: "OPTIONS *"},
		{line: "PROPFIND /"},
		{line: "GET /hints"},
		{line: "GET /trailers"},
		{line: "GET /untyped"},
		{line: "GET /encoded"},
		{line: "GET /cut"},
		{line: "GET /silent"},
		{line: "DELETE /empty"},
		withLength("POST /", "", ""),
		withLength("GET /", "", "body"),
		withLength("POST /", "", "{} and more"),
		withLength("PUT /", "", strings.Repeat("x", 2<<20)),
		withLength("POST /refuse", "", "unread"),
		withLength("POST /", "Expect: 100-continue\n", "{}"),
		withLength("DELETE /refuse", "Expect: 100-continue\n", "never sent"),
		withLength("POST /form", "Content-Type: multipart/form-data; boundary=b\n",
			"--b\r\nContent-Disposition: form-data; name=f; filename=f\r\n\r\nfile\r\n--b--\r\n"),
		{line: "POST /", headers: chunked, body: chunks + "\r\n"},
		{line: "POST /", headers: chunked + "Trailer: Sum\n", body: chunks + "Sum: 1\r\n\r\n"},
		{line: "POST /", headers: chunked, body: chunks + "Surprise: 1\r\n\r\n"},
		{line: "GET /tunnel", headers: "Connection: Upgrade\nUpgrade: echo\n", body: "early"},
		{line: "GET /", halfClose: true},
		{line: "POST /", headers: "Content-Length: 2\n", body: "{}", halfClose: true},
	}
}

func TestExchangesLookTheSameDirectlyAndThroughProxyAndMiddleware(t *testing.T) {
	temporary := t.TempDir()
	t.Setenv("TMPDIR", temporary)
	direct := serve(t, mirror)
	preserveHost := func(c *Config) { c.PreserveHost = true }
	f := start(t, direct, preserveHost)
	models := start(t, direct, preserveHost, withModelLimits)
	limiter := must(middleware.New(middleware.Config{Client: f.client, Semaphore: "svc"}))
	limited := limiter.Handler(http.HandlerFunc(mirror))
	ways := map[string]string{"proxy": f.url, "middleware": serve(t, limited.ServeHTTP), "llm": models.url}

	for _, q := range unusualRequests() {
		want := q.transcript(direct)
		for way, url := range ways {
			// Two kinds of request rightly differ if they have to wait for a permit: the middleware then asks for the
			// body, and takes a half-close for the caller's leaving. A slow machine looks like such a wait, and the
			// sockets must be real. So such a request is sent again if it took that long.
			mustNotWait := q.halfClose || q.body == "never sent"
			got := testenv.Await(t, way+" answers "+q.line+" without a wait", func() (string, bool) {
				if mustNotWait {
					f.awaitFree("svc")
					models.awaitFree("svc/default")
				}
				began := time.Now()
				got := q.transcript(url)
				return got, got == want || !mustNotWait || time.Since(began) < halfCloseWait
			})
			if got != want {
				t.Errorf("%s %q\ndirect: %s\n%s: %s", q.line, q.headers, want, way, got)
			}
		}
	}
	f.awaitFree("svc")
	testenv.Await(t, "no temporary file is left", func() ([]os.DirEntry, bool) {
		files := must(os.ReadDir(temporary))
		return files, len(files) == 0
	})
}
