package server

import (
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
)

// numbered repeats an entry n times, with commas between, and with its number in place of #.
func numbered(entry string, n int) string {
	entries := make([]string, n)
	for i := range entries {
		entries[i] = strings.ReplaceAll(entry, "#", fmt.Sprint(i))
	}
	return strings.Join(entries, ",")
}

// overfilled returns a JSON value for each list and map within a type, in which that list or map takes nearly size
// bytes.
func overfilled(t reflect.Type, size int) (values []string) {
	fill := func(entry string) string { return numbered(entry, size/(len(entry)+len(fmt.Sprint(size)))) }
	switch t.Kind() {
	case reflect.Pointer:
		return overfilled(t.Elem(), size)
	case reflect.Slice:
		return []string{"[" + fill(`"#"`) + "]"}
	case reflect.Map:
		element := t.Elem()
		if element.Kind() == reflect.Pointer {
			element = element.Elem()
		}
		samples := map[reflect.Kind]string{reflect.Int: "1", reflect.Int64: "1", reflect.String: `""`, reflect.Struct: "{}", reflect.Map: `{"a":{}}`}
		values = append(values, "{"+fill(`"#":`+samples[element.Kind()])+"}")
		for _, inner := range overfilled(element, size) {
			values = append(values, `{"a":`+inner+"}")
		}
	case reflect.Struct:
		if t == reflect.TypeFor[permits]() {
			return overfilled(reflect.TypeFor[map[string]int](), size)
		}
		for _, f := range reflect.VisibleFields(t) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if name == "" {
				continue
			}
			for _, inner := range overfilled(f.Type, size) {
				values = append(values, `{"`+name+`":`+inner+"}")
			}
		}
	}
	return values
}

// allocatesAtMost counts garbage too, and that of the whole process, so its test must not be parallel.
func allocatesAtMost(t *testing.T, most uint64, what string, do func()) {
	t.Helper()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	do()
	runtime.ReadMemStats(&after)
	if got := after.TotalAlloc - before.TotalAlloc; got > most {
		t.Errorf("%.100s: got %d MiB of allocations, want at most %d", what, got>>20, most>>20)
	}
}

func TestEachListAndMapOfADefinitionIsCountedBeforeItTakesMemory(t *testing.T) {
	testenv.Long(t)
	const size = 2 << 20
	s := serve(t)
	bodies := append(overfilled(reflect.TypeFor[definition](), size), "slots="+numbered("#", size/16),
		"disabled_slots="+numbered("#", size/16))
	for _, path := range []string{"/v1/semaphores/db", "/v1/templates/ci*?share_by=tenant"} {
		s.expectStatus(201, "PUT", path, "limit=1")
		for _, method := range []string{"PUT", "PATCH"} {
			for _, body := range bodies {
				what := fmt.Sprintf("%s %s %.40s", method, path, body)
				allocatesAtMost(t, 12*size, what, func() {
					got := problemIn(t, s.doRequest(method, path, body).Body.String())
					field, _, _ := strings.Cut(got.Field, ".")
					if got.Kind != kindInvalidDefinition || !strings.Contains(got.Detail, "at most") || field == "" || !strings.Contains(what, field) {
						t.Errorf("%s: got %s in %q: %s, want an invalid_definition with the field and its limit",
							what, got.Kind, got.Field, got.Detail)
					}
				})
			}
		}
	}
}

func TestNoOtherRequestHasRoomForAListOrMapThatTakesMuchMemory(t *testing.T) {
	testenv.Long(t)
	const most = 8 << 20
	host, err := policies.New(policies.Config{Engine: policies.Interpreter})
	if err != nil {
		t.Fatal(err)
	}
	s := serve(t, func(c *Config) { c.Policies = host })
	s.expectStatus(201, "PUT", "/v1/semaphores/db", "limit=1000")
	var bodies []string
	for _, request := range []any{holdRequest{}, releaseRequest{}, tokenRequest{}, recoverRequest{}, policies.Question{}} {
		bodies = append(bodies, overfilled(reflect.TypeOf(request), bodyMax)...)
	}
	tooLarge := overfilled(reflect.TypeFor[releaseRequest](), definitionMax)
	names := strings.NewReplacer(":name", "db", ":", "")
	for _, route := range s.echo.Routes() {
		sent := bodies
		if route.Method != "PUT" && route.Method != "PATCH" { // Only definitions and modules may be large.
			sent = append(tooLarge, bodies...)
		}
		for _, body := range sent {
			path := names.Replace(route.Path)
			allocatesAtMost(t, most, route.Method+" "+path+" "+body[:20],
				func() { s.doRequest(route.Method, path, body) })
		}
	}
	w := s.open()
	w.expect("welcome")
	for _, kind := range []string{"acquire", "consume", "attach", "release", "cancel", "watch"} {
		for _, body := range bodies {
			allocatesAtMost(t, most, kind+" "+body[:20], func() {
				w.send(`{"type":%q,"ref":"r",%s`, kind, body[1:])
				if got := w.next("an answer")["type"]; got != "error" && got != "refused" {
					t.Errorf("%s %.20s: got %v, want a refusal", kind, body, got)
				}
			})
		}
	}
}

func TestALongTextInADefinitionIsNotMultiplied(t *testing.T) {
	testenv.Long(t)
	const size = 2 << 20
	s := serve(t)
	for body, want := range map[string]int{
		strings.Repeat("\x00", size): 400,
		`{"limit":1,"share_budgets":{"` + strings.Repeat("a", size/2-2) + `":{` + numbered(`"#":null`, 8) + "}}}": 201,
	} {
		allocatesAtMost(t, 12*size, fmt.Sprintf("%.40q", body), func() {
			if got := s.doRequest("PUT", "/v1/semaphores/db", body).Code; got != want {
				t.Errorf("%.40q: got %d, want %d", body, got, want)
			}
		})
	}
}

func TestAPatchCanReplaceEveryEntryOfAFullDefinition(t *testing.T) {
	t.Parallel()
	budgets := func(prefix string) string { return numbered(`"`+prefix+`#":{"rate":"1/s"}`, 8) }
	shares := func(prefix, value string) string { return numbered(`"`+prefix+`#":`+value, 1000) }
	const form = `{"limit":2000,"share_by":"tenant","budgets":{%s},"share_overrides":{%s},"share_budgets":{%s},"disabled_slots":[%s]}`
	var upper []string
	for i := range 1000 {
		upper = append(upper, fmt.Sprintf(`"+%d"`, 1000+i))
	}
	disable := strings.Join(upper, ",")
	removed := numbered(`"old#":null`, 8)
	s := serve(t)
	s.expectStatus(201, "PUT", "/v1/semaphores/db", fmt.Sprintf(form, budgets("old"), shares("old", "1"),
		shares("old", "{"+budgets("old")+"}"), numbered("#", 1000)))
	var got, want struct {
		Definition map[string]any `json:"definition"`
	}
	mustUnmarshal(t, s.expectStatus(200, "PATCH", "/v1/semaphores/db", fmt.Sprintf(form,
		budgets("new")+","+shares("unknown", "null")+","+removed,
		shares("new", "2")+","+numbered(`"unknown#":null`, 5000)+","+shares("old", "null"),
		shares("new", "{"+budgets("new")+"}")+","+numbered(`"unknown#":{"a":null}`, 5000)+","+shares("old",
			"{"+removed+"}"),
		disable+","+disable+","+numbered(`"-#"`, 1000),
	)), &got)
	mustUnmarshal(t, s.expectStatus(201, "PUT", "/v1/semaphores/twin", fmt.Sprintf(form,
		budgets("new"), shares("new", "2"), shares("new", "{"+budgets("new")+"}"), strings.ReplaceAll(disable, "+", ""),
	)), &want)
	if !reflect.DeepEqual(want, got) {
		t.Errorf("definition (-want +got):\n%s", cmp.Diff(want, got))
	}
}

func TestRemovalsOfWhatIsNotThereAreNotAllKept(t *testing.T) {
	t.Parallel()
	var got struct {
		Warnings []string `json:"warnings"`
	}
	mustUnmarshal(t, serve(t).expectStatus(201, "PUT", "/v1/semaphores/db",
		`{"limit":1,"share_budgets":{`+numbered(`"#":{"a":null}`, 5000)+"}}"), &got)
	if len(got.Warnings) != 1000 {
		t.Errorf("got %d warnings, want 1000", len(got.Warnings))
	}
}

func TestAValueInNeedlessQuotesIsToldSo(t *testing.T) {
	t.Parallel()
	s := serve(t)
	for line, want := range map[string]string{
		`PUT db {"limit": "1"}`:                      `limit must be written without quotes: 1, not "1"`,
		`PUT db {"paused":"true"}`:                   `paused must be written without quotes: true, not "true"`,
		`PUT db {"budgets":{"a":{"burst": "5"}}}`:    `budgets.a.burst must be written without quotes: 5, not "5"`,
		`PUT db {"share_overrides":{"a":"5"}}`:       `share_overrides.a must be written without quotes`,
		`POST db/acquire {"permits": "2"}`:           `permits must be written without quotes`,
		`POST db/acquire {"create": "2"}`:            `create must be written without quotes`,
		`POST db/acquire?wait=0s {"priority": "-2"}`: `priority must be written without quotes`,
		`PUT db {"ttl":"5"}`:                         `ttl must be a duration with its unit`,
		`PUT db {"limit":"0"}`:                       `limit must be an integer of at least 1`,
	} {
		request := strings.SplitN(line, " ", 3)
		if got := problemIn(t, s.expectStatus(400, request[0], "/v1/semaphores/"+request[1], request[2])).Detail; !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
}
