package httpx

import (
	"net/url"
	"strings"
	"testing"
)

func TestAnEscapedSlashStaysBesideAnyByte(t *testing.T) {
	for b := byte('!'); b != 0; b++ { // The loop ends when b wraps around after 0xFF.
		if b == '%' || b == '?' || b == 0x7f { // These cannot stand for themselves in a request's path.
			continue
		}
		sent := "/a%2fb" + string([]byte{b})
		u, err := url.ParseRequestURI(sent)
		if err != nil {
			t.Fatal(err)
		}

		KeepPathEscapes(u)

		got := u.EscapedPath()
		decoded, _ := url.PathUnescape(got)
		if !strings.HasPrefix(got, "/a%2fb") || decoded != u.Path {
			t.Errorf("%q became %q, want the same path with %%2f in it", sent, got)
		}
	}
}
