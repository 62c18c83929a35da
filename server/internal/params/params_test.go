package params_test

import (
	"cmp"
	"errors"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"github.com/permitd/permitd/server/internal/params"
)

type request struct {
	Holder     string            `json:"holder"`
	Key        string            `json:"key"`
	Lease      string            `json:"lease"`
	Permits    int               `json:"permits"`
	Paused     bool              `json:"paused"`
	Slots      []string          `json:"slots"`
	Attributes map[string]string `json:"attributes"`
	Cost       map[string]int64  `json:"cost"`
	Size       size              `json:"size"`
}

// size is a field with a decoder of its own.
type size string

func (s *size) UnmarshalJSON(value []byte) error {
	*s = size(params.Unquote(value))
	if *s != "small" && *s != "large" {
		return params.ValueError("small or large")
	}
	return nil
}

// input is an HTTP request. The line is "METHOD /path?query", by default "POST /". The header is "Name: value".
type input struct{ line, header, body string }

func (in input) decode() (got request, err error) {
	method, target, _ := strings.Cut(cmp.Or(in.line, "POST /"), " ")
	r := httptest.NewRequest(method, target, nil)
	if name, value, ok := strings.Cut(in.header, ": "); ok {
		r.Header.Set(name, value)
	}
	text, err := params.ObjectOf(params.Request{Request: r}, []byte(in.body), &got)
	if err == nil {
		err = params.Unmarshal(text, &got)
	}
	return got, err
}

func TestQueryHeaderFormAndJSONFillTheSameFields(t *testing.T) {
	for in, want := range map[input]request{
		{body: ""}:                             {},
		{body: `{"permits":2,"size":"small"}`}: {Permits: 2, Size: "small"},
		{body: "\ufeff {\"permits\":2}\r\n"}:   {Permits: 2},

		// The body is a form.
		{body: "permits=2&size=small\n"}:         {Permits: 2, Size: "small"},
		{body: "holder=007&key=true"}:            {Holder: "007", Key: "true"},
		{body: "holder=%22%2C%22permits%22%3A9"}: {Holder: `","permits":9`},
		{body: "slots=a,b"}:                      {Slots: []string{"a", "b"}},
		{body: "attr.tier=1&attr.a.b=c&cost.tokens=5"}: {
			Attributes: map[string]string{"tier": "1", "a.b": "c"}, Cost: map[string]int64{"tokens": 5},
		},

		// The query or a header has fields.
		{line: "POST /?permits=2", body: `{"holder":"a"}`}:      {Permits: 2, Holder: "a"},
		{line: "POST /?permits=2", body: "{ }"}:                 {Permits: 2},
		{line: "POST /?permits=2", body: "paused=true"}:         {Permits: 2, Paused: true},
		{header: `Idempotency-Key: "k"`, body: `{"permits":2}`}: {Permits: 2, Key: "k"},
		{line: "GET /?permits=2&cachebuster=1"}:                 {Permits: 2},
	} {
		if got, err := in.decode(); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %+v, %v; want %+v", in, got, err, want)
		}
	}
}

func TestARefusalNamesTheFieldAndSaysWhatIsWrong(t *testing.T) {
	for in, want := range map[input]params.Error{
		{line: "POST /?permit=2"}: {Field: "permit", Detail: `unknown field "permit"`},
		{body: `{"Permits":2}`}:   {Field: "Permits", Detail: "unknown field"},
		{body: "used.tokens=1"}:   {Field: "used.tokens", Detail: "unknown field"},
		{body: "permits=many"}:    {Field: "permits", Detail: "must be an integer"},
		{body: `{"permits":1.5}`}: {Field: "permits", Detail: "must be an integer"},
		{body: "cost.tokens=x"}:   {Field: "cost.tokens", Detail: "must be an integer"},
		{body: "paused=perhaps"}:  {Field: "paused", Detail: "must be true or false"},
		{body: "size=huge"}:       {Field: "size", Detail: "size must be small or large"},

		{body: `{"holder":"hello\ud83d"}`}: {Field: "holder", Detail: "holder has half of a surrogate pair"},
		{body: `{"cost":{"\ude00":1}}`}:    {Field: "cost", Detail: "cost has half of a surrogate pair"},

		{line: "POST /?permits=1", body: `{"permits":2}`}:            {Field: "permits", Detail: "given twice"},
		{header: "Idempotency-Key: a", body: "key=b"}:                {Field: "key", Detail: "given twice"},
		{line: "POST /?lease=secret"}:                                {Field: "lease", Detail: "belongs in the body"},
		{line: "POST /?holder=%zz"}:                                  {Detail: "malformed query string"},
		{body: "holder=%zz"}:                                         {Detail: "neither a JSON object nor a form"},
		{body: "// two\n{\"permits\":2}"}:                            {Detail: "remove the comments"},
		{body: "{\n  # two\n\"permits\":2}"}:                         {Detail: "remove the comments"},
		{line: "POST /?holder=a", body: `{"permits":2 /* two */}`}:   {Detail: "remove the comments"},
		{body: `{"permits":2} // two`}:                               {Detail: "remove the comments"},
		{line: "POST /?holder=a", body: `{"permits":2,"permits":2}`}: {Field: "permits", Detail: "given twice"},
		{body: "holder=%ff"}:                                         {Detail: "not valid UTF-8"},
		{line: "POST /?permits=1", body: `{"holder":"a"`}:            {Detail: "invalid JSON"},
		{header: "Content-Type: multipart/form-data", body: "--x\n"}: {Detail: "multipart forms are not supported"},
	} {
		_, err := in.decode()
		got, ok := errors.AsType[*params.Error](err)
		if !ok || got.Field != want.Field || !strings.Contains(got.Detail, want.Detail) {
			t.Errorf("%q: got %#v, want %+v", in, err, want)
		}
	}
}
