// This is a net/http route with permitd's limiter. LIMITER_URL is permitd's URL, and the argument is the port. The same
// route with go-chi/httprate is in ../httprate.
package main

import (
	"io"
	"log"
	"net/http"
	"os"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/limiter"
)

func main() {
	permits, err := client.New(client.Config{URL: os.Getenv("LIMITER_URL")})
	if err != nil {
		log.Fatal(err)
	}
	rate := "1000000/m"
	if os.Getenv("ONE_AN_HOUR") != "" {
		rate = "1/h"
	}
	searches, err := limiter.New(permits, "search", limiter.Options{Rate: rate})
	if err != nil {
		log.Fatal(err)
	}
	userOf := func(r *http.Request) string { return r.Header.Get("X-User") }
	http.Handle("GET /search", searches.Handler(userOf, http.HandlerFunc(search)))
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Args[1], nil))
}

func search(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") }
