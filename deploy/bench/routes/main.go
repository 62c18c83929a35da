// Command routes serves the limited routes of limiters.go with net/http. LIMITER_URL is permitd's URL, and the argument
// is the port. The benchmark builds this file against the checkout and against the last release.
package main

import (
	"io"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/limiter"
)

func main() {
	permits, err := client.New(client.Config{URL: os.Getenv("LIMITER_URL")})
	check(err)
	searches, err := limiter.New(permits, "search", limiter.Options{Rate: "1000000/m", UnavailableAfter: time.Minute})
	check(err)
	chats, err := limiter.New(permits, "chat",
		limiter.Options{Rate: "1000000000/m", Concurrency: 100, UnavailableAfter: time.Minute})
	check(err)

	userOf := func(r *http.Request) string { return r.Header.Get("X-User") }
	search := func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") }
	http.Handle("GET /search", searches.Handler(userOf, http.HandlerFunc(search)))
	http.HandleFunc("GET /chat", func(w http.ResponseWriter, r *http.Request) {
		admission, ok := chats.Admit(w, r, userOf(r), limiter.Call{Cost: new(int64(800))})
		if !ok {
			return
		}
		defer admission.Release()
		check(admission.Settle(100))
		_, _ = io.WriteString(w, "ok")
	})
	check(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
