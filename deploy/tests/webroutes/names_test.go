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
	{"fe80::1%eth0", "fe80::/64"},
	{"::1", "::/64"},
	{"2001:db8::/64", "2001:db8::%2F64"},
	{"[2001:db8::1]:443", "[2001:db8::1]:443"},
	{"192.0.2.7:443", "192.0.2.7:443"},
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
	{json.RawMessage(`"anna\ud83d"`), "anna\ufffd~4e047871bc33c1a8"},

	{"", ""},
	{nil, ""},
	{true, ""},
	{[]string{"anna"}, ""},
	{map[string]int{"id": 7}, ""},
}

// Each request is charged to the expected semaphore, whose balance thus counts the rows with that name.
func nameEachUser(s *site) {
	s.limiter = "search"
	s.options = options{Rate: "100/24h"}
	requests := map[string]int64{}
	for i, row := range userNames {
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
