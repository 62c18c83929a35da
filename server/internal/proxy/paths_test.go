package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

func TestAnEscapedSlashPassesBesideBytesThatShouldHaveBeenEscaped(t *testing.T) {
	upstream := serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Location", "/to%2Fa|b")
		fmt.Fprint(w, "upstream saw ", r.RequestURI)
	})
	r := start(t, upstream)
	for name, test := range map[string]struct{ sent, want string }{
		"a bar":           {sent: "/ci%2Fa|b", want: "/ci%2Fa%7Cb"},
		"UTF-8":           {sent: "/ci%2fä?x=|;", want: "/ci%2f%C3%A4?x=|;"},
		"escaped dots":    {sent: "/a/%2E%2E%2F{b}", want: "/a/%2E%2E%2F%7Bb%7D"},
		"a path is valid": {sent: "/%61;b=[1]//c", want: "/%61;b=[1]//c"},
	} {
		t.Run(name, func(t *testing.T) {
			got := rawRequest{line: "GET " + test.sent}.transcript(r.url)

			for _, want := range []string{`"upstream saw ` + test.want + `"`, "Location:[/to%2Fa%7Cb]"} {
				if !strings.Contains(got, want) {
					t.Errorf("got %s, want %s in it", got, want)
				}
			}
		})
	}
}
