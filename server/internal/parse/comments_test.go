package parse

import "testing"

// Files are parsed as YAML, which would take a // or /* */ comment in JSON for a value. RefuseJSONComments refuses such
// comments, but must tell them from unquoted names such as 2024/* and //nas/a.

func TestNamesWithoutQuotesBeginNoComment(t *testing.T) {
	for _, text := range []string{
		`[{name: a, semaphores: [ 2024/* ]}, {name: b, semaphores: ["*/eu"]}]`,
		`[{"name": "a", "semaphores": [org:42/*, 7/*/eu, 10.0.0.1/*, _/*]}, {"name": "b"}]`,
		`{"templates": {2024/*: {"limit": 1}}}`,
		`{"slots": [//nas/a, //10.0.0.1/b], "limit": 2}`,
		"{\"slots\": [\n//nas/a,\n//nas/b\n]}",
		`{"slots": [//nas]}`,
		"{\"slots\": [//nas/a, b]\n}",
		"{\"slots\": [\n//nas/a, //nas/b, # two shares\n\"c\"]}",
		"{slots: [\n//nas/a, b,\nc]}",
		"{share_by: tenant # see: // in the wiki\n}",
		`{description: 5 a day // at most, limit: 1}`,
	} {
		if err := RefuseJSONComments(text); err != nil {
			t.Errorf("%q: got the error %v, want none", text, err)
		}
	}
}

func TestCommentsThatResembleNamesAreRefused(t *testing.T) {
	for _, slots := range []string{
		`1/*one*/, 2`,
		`1/* one */`,
		`1/*, 2*/`,
		"1,\n//2,\n3",
		"\"a\", //prod/eu\n\"b\"",
		"\"a\",\n//\"b/c\",\n",
		"\"a\", //first, fast\n\"b\"",
	} {
		if RefuseJSONComments(`{"slots": [`+slots+`]}`) == nil {
			t.Errorf("%q: got no error, want one", slots)
		}
	}
}
