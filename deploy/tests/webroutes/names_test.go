package webroutes

import (
	"encoding/json"
	"net/http"
	"strings"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// userNames has the semaphore that each user gets from the limiter "search", without "search/". All languages must
// agree, or a user of a site with two languages would get two budgets. A user without a name is a mistake.
//
// A hash has the first 16 digits of the SHA-256 of the whole escaped user. With it, a name still has at most 200 bytes.
var userNames = []struct {
	user any
	name string
}{
	{"anna", "anna"},
	{"Anna", "Anna"},
	{" anna ", " anna "},
	{"anna+news@example.com", "anna+news@example.com"},
	{"Zoë 山田 🙂", "Zoë 山田 🙂"},
	{"*", "*"},
	{"..", ".."},
	{42, "42"},
	{"42", "42"},
	{json.RawMessage("42.0"), "42"},
	{0, "0"},
	{-1.5, "-1.5"},

	{"acme/anna", "acme%2Fanna"},
	{"acme%2Fanna", "acme%252Fanna"},
	{"/", "%2F"},

	{"192.0.2.7", "192.0.2.7"},
	{"::ffff:192.0.2.7", "192.0.2.7"},
	{"::ffff:c000:207", "192.0.2.7"},
	{"2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"},
	{"2001:0DB8:0001:0002::ffff", "2001:db8:1:2::/64"},
	{"2001:db8::1", "2001:db8::/64"},
	{"2001:0:0:1::1", "2001:0:0:1::/64"},
	{"2000:1::1", "2000:1::/64"},
	{"2001:db8::/64", "2001:db8::%2F64"},

	// No subscriber has these networks.
	{"fe80::1%eth0", "fe80::1%25eth0"},
	{"fe80::2", "fe80::2"},
	{"::1", "::1"},
	{"7::42", "7::42"},
	{"7::43", "7::43"},
	{"7::042", "7::042"},
	{"1fff:1::1", "1fff:1::1"},
	{"2000::1", "2000::1"},
	{"abcd::1", "abcd::1"},
	{"64:ff9b::c000:207", "64:ff9b::c000:207"},
	{"64:ff9b::192.0.2.8", "64:ff9b::192.0.2.8"},
	{"64:ff9b:1::c000:207", "64:ff9b:1::c000:207"},

	// Only an address loses its port.
	{"192.0.2.7:443", "192.0.2.7"},
	{"192.0.2.7:50001", "192.0.2.7"},
	{"[::ffff:192.0.2.7]:443", "192.0.2.7"},
	{"[2001:db8::1]:443", "2001:db8::/64"},
	{"[::1]:50001", "::1"},
	{"[fe80::1%eth0]:443", "fe80::1%25eth0"},
	{"192.0.2.7:65536", "192.0.2.7:65536"},
	{"192.0.2.7:000443", "192.0.2.7:000443"},
	{"192.0.2.256:443", "192.0.2.256:443"},
	{"192.0.2.07:443", "192.0.2.07:443"},
	{"[192.0.2.7]:443", "[192.0.2.7]:443"},
	{"[tenant:7]:443", "[tenant:7]:443"},
	{"example.com:443", "example.com:443"},
	{"tenant:7", "tenant:7"},
	{"ab:cd", "ab:cd"},

	{strings.Repeat("x", 193), strings.Repeat("x", 193)},
	{strings.Repeat("x", 194), strings.Repeat("x", 176) + "~945c919e0f2f0a75"},
	{strings.Repeat("x", 10_000), strings.Repeat("x", 176) + "~e4ee97ec252749d2"},
	{strings.Repeat("x", 9_999) + "y", strings.Repeat("x", 176) + "~81d946043160c71e"},
	{strings.Repeat("山", 100), strings.Repeat("山", 58) + "~c7356eafcc4e4a3e"},
	{strings.Repeat("/", 100), strings.Repeat("%2F", 58) + "%2~0de269909eddc43b"},
	{"an\r\nna\x00", "anna~c7a3d3c1d0ee9135"},
	{"anna\u202e\u2028\u0085", "anna~f196805a2d5da323"},
	{"anna~c7a3d3c1d0ee9135", "anna~c7a3d3c1d0ee9135~62d21b7fc45f0625"},
	{"anna~1", "anna~1"},
	{halfPair(`"anna\ud83d"`), "anna%uD83D"},
	{halfPair(`"anna\ud83e"`), "anna%uD83E"},
	{"anna%uD83D", "anna%25uD83D"},

	{"", ""},
	{nil, ""},
	{true, ""},
	{[]string{"anna"}, ""},
	{map[string]int{"id": 7}, ""},
}

// halfPair is a JSON string with half of a surrogate pair, which Go's strings cannot have.
type halfPair string

func (h halfPair) MarshalJSON() ([]byte, error) { return []byte(h), nil }

// Each request is charged to the expected semaphore, whose balance thus counts the rows with that name.
func nameEachUser(s *site) {
	s.limiter = "search"
	s.options = options{Rate: "100/24h"}
	requests := map[string]int64{}
	for i, row := range userNames {
		if _, ok := row.user.(halfPair); ok && s.framework.isGo() {
			continue
		}
		if row.name == "" {
			s.get(i%2, row.user).want(http.StatusInternalServerError)
			continue
		}
		s.get(i%2, row.user).want(http.StatusOK)

		requests[row.name]++
		free := client.Request{Rate: s.options.Rate, Cost: map[string]int64{"requests": 0}}
		answer, err := s.operator.Consume(s.Context(), "search/"+row.name, free)
		testenv.NoError(s, err)
		if got, want := 100-answer.Budgets["requests"].Remaining, requests[row.name]; got != want {
			s.Errorf("after the user %.40v, search/%s has got %d requests, want %d", row.user, row.name, got, want)
		}
	}
}
