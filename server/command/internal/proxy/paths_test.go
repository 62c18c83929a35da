package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

// Go escapes a path anew if it has a byte such as "|", which would turn %2F into a slash. The proxy must keep %2F in
// both directions. transcript, of transparency_test.go, sends the raw bytes and returns the whole response as text.
func TestAnEscapedSlashPassesBesideBytesThatShouldHaveBeenEscaped(t *testing.T) {
	upstream := serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Location", "/to%2Fa|b")
		fmt.Fprint(w, "upstream saw ", r.RequestURI)
	})
	f := start(t, upstream)
	for name, test := range map[string]struct{ sent, want string }{
		"a bar":           {sent: "/ci%2Fa|b", want: "/ci%2Fa%7Cb"},
		"UTF-8":           {sent: "/ci%2fä?x=|;", want: "/ci%2f%C3%A4?x=|;"},
		"escaped dots":    {sent: "/a/%2E%2E%2F{b}", want: "/a/%2E%2E%2F%7Bb%7D"},
		"a path is valid": {sent: "/%61;b=[1]//c", want: "/%61;b=[1]//c"},
	} {
		t.Run(name, func(t *testing.T) {
			got := rawRequest{line: "GET " + test.sent}.transcript(f.url)

			for _, want := range []string{`"upstream saw ` + test.want + `"`, "Location:[/to%2Fa%7Cb]"} {
				if !strings.Contains(got, want) {
					t.Errorf("got %s, want %s in it", got, want)
				}
			}
		})
	}
}
