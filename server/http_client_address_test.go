package server

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/clientaddr"
)

func TestAddressesAreThoseThatTrustedProxiesTell(t *testing.T) {
	t.Parallel()
	s := &Server{cfg: Config{TrustedProxies: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/8")}}}
	for _, test := range []struct{ remote, forwarded, want string }{
		{"192.0.2.7:5000", "", "192.0.2.7"},
		{"192.0.2.7:5000", "198.51.100.1", "192.0.2.7"}, // who is not trusted can tell anything
		{"10.1.1.1:80", "198.51.100.1", "198.51.100.1"},
		{"10.1.1.1:80", "", "10.1.1.1"},
		{"10.1.1.1:80", "6.6.6.6, 198.51.100.1", "198.51.100.1"}, // the client began the header itself
		{"10.1.1.1:80", "198.51.100.1, 10.2.2.2,10.3.3.3", "198.51.100.1"},
		{"10.1.1.1:80", "unknown, 10.2.2.2", "10.2.2.2"},
		{"[fd00::1]:80", "[2001:db8::1]:4711", "2001:db8::1"},
		{"[::ffff:10.1.1.1]:80", "2001:db8::1", "2001:db8::1"},
		{"@", "2001:db8::1", "@"},
	} {
		r := &http.Request{RemoteAddr: test.remote, Header: http.Header{}}
		if test.forwarded != "" {
			r.Header.Set("X-Forwarded-For", test.forwarded)
		}
		if got := s.addressOf(r, auth.Nobody); got != test.want {
			t.Errorf("%+v: got %s, want %s", test, got, test.want)
		}
	}
}

func TestTrustedProxiesMayHaveSpacesAndMappedAddresses(t *testing.T) {
	t.Parallel()
	const list = "10.0.0.1, 127.0.0.1 ,::ffff:10.0.0.2, ::ffff:10.1.2.3/112,::ffff:0:0/95,fd00::/8"
	const want = "[10.0.0.1/32 127.0.0.1/32 10.0.0.2/32 10.1.0.0/16 ::fffe:0:0/95 fd00::/8]"
	proxies, err := clientaddr.ParseProxies(strings.Split(list, ","))
	if got := fmt.Sprint(proxies); err != nil || got != want {
		t.Errorf("got %s and the error %v, want %s", got, err, want)
	}
}
