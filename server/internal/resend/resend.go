// Package resend keeps net/http from repeating a request that may have been processed.
package resend

import (
	"net/http"
	"strings"
)

// Prevent changes the header of an outgoing request, so that net/http does not send a POST again when its connection
// breaks. net/http does that if it finds an idempotency key, but it does not find one whose name is in lower case. The
// receiver still gets the key.
func Prevent(h http.Header) {
	for _, name := range []string{"Idempotency-Key", "X-Idempotency-Key"} {
		if values := h[name]; values != nil {
			delete(h, name)
			h[strings.ToLower(name)] = values
		}
	}
}
