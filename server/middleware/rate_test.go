package middleware

import (
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/server/client"
)

func TestARateIsRefusedUnlessTheLimiterHasOneSemaphore(t *testing.T) {
	for want, cfg := range map[string]Config{
		"cannot be combined with a limit or a rate": {NameBy: "path"},
		"Any must be false":                         {Request: client.Request{Any: true}},
		"Peek and Refill must be false":             {Request: client.Request{Peek: true}},
		"Rate is for one semaphore":                 {Request: client.Request{Also: map[string]int{"db": 1}}},
	} {
		cfg.Client = &client.Client{}
		cfg.Semaphore = "api"
		cfg.Request.Rate = "5/m"
		if _, err := New(cfg); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
