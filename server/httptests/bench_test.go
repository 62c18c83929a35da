package httptests

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/server"
)

// nowhere is an http.ResponseWriter that discards the response.
type nowhere struct{ header http.Header }

func (n nowhere) Header() http.Header { return n.header }

func (n nowhere) Write(b []byte) (int, error) { return len(b), nil }

func (n nowhere) WriteHeader(int) {}

func (n nowhere) Flush() {}

// BenchmarkAcquire measures an acquire over REST, without a connection and with a node in memory.
func BenchmarkAcquire(b *testing.B) {
	nodes := []engine.Node{quorum.NewMemory("memory")}
	s, err := server.New(server.Config{Engine: engine.Config{Nodes: nodes}, LocalOnly: true})
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = s.Shutdown(b.Context()) }()
	if err := s.Ready(b.Context()); err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	b.RunParallel(func(p *testing.PB) {
		for p.Next() {
			body := strings.NewReader(`{"limit":100000,"ttl":"1s"}`)
			r, _ := http.NewRequest("POST", "http://localhost"+db+"/acquire", io.NopCloser(body))
			r.ContentLength = body.Size()
			r.RemoteAddr = "127.0.0.1:5000"
			r.RequestURI = db + "/acquire"
			s.ServeHTTP(nowhere{http.Header{}}, r)
		}
	})
}
