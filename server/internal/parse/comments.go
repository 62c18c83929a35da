package parse

import (
	"fmt"
	"regexp"
	"strings"
)

// JSON files are read as YAML, which takes a comment for a value: the line `// "b"` in a list would be an item.

// yamlPreamble matches the white space, comments and markers that may precede a document.
const yamlPreamble = `^(?:\s|#[^\r\n]*[\r\n]|---)*`

var (
	// flowStart matches JSON, and also YAML in braces, where //nas/a is a name.
	flowStart = regexp.MustCompile(yamlPreamble + `[{\[/]`)
	// jsonStart matches a text whose first name has double quotes, or follows a comment.
	jsonStart = regexp.MustCompile(yamlPreamble + `[\s{\[]*["/]`)
	// flowToken matches a comment, which it captures, or something in which slashes begin no comment.
	flowToken = regexp.MustCompile(strings.Join([]string{
		// The comment `//ci/old, prod` begins like a path. But no other path follows, and its line ends no list.
		`(//[\w.-]+/[^\s",\]}]*[ \t]*,[ \t]*(?:[^\s#/\]}]|/[^/\]}])[^\]}\r\n]*)[\r\n]`,
		// These are paths that make up a whole item, as in [//nas/a, //nas].
		`//[\w.-]+(?:/[^\s",\]}]*\s*[,\]}]|\])`,
		`(//[^\r\n]*|/\*(?s:.*?)(?:\*/|$)|\d+/\*[^*/\]}]*\*/)`,
		`"(?s:\\.|[^"\\])*"|'[^']*'`,
		`#[^\r\n]*`,
		// These are values without quotes, such as 2024/*, 10s and http://a.
		`\d[\w.:-]*/\*`,
		`(?:true|false|null|\d\w*)\b`,
		`[\pL_](?:[^,:#\[\]{}\r\n]|:/|\b#)*`,
	}, "|"))
	// unlikeName matches a comment that cannot be meant as a path.
	unlikeName = regexp.MustCompile(`^..(?:[\s"']|$)`)
	// liveValue matches a comment of which YAML would read a part as if it stood outside, as the c of `// b, c`.
	// That is whatever follows a comma, except another comment.
	liveValue = regexp.MustCompile(`,\s*(?:[^\s#/]|/[^/])`)
)

// RefuseJSONComments returns an error with the line of the first comment in a decoded text that is meant as JSON.
func RefuseJSONComments(text string) error {
	return refuseComments(text, func(string) bool { return true })
}

func refuseComments(text string, harmful func(comment string) bool) error {
	if !flowStart.MatchString(text) {
		return nil
	}
	isJSON := jsonStart.MatchString(text)
	for end := 0; ; {
		span := flowToken.FindStringSubmatchIndex(text[end:])
		if span == nil {
			return nil
		}
		before := text[:end+span[0]]
		end += span[1]
		token := strings.TrimRight(text[len(before):end], "\r\n")
		isComment := span[2] >= 0 || span[4] >= 0
		if isComment && (isJSON || unlikeName.MatchString(token)) && harmful(token) {
			line := 1 + strings.Count(before, "\n") + strings.Count(before, "\r") - strings.Count(before, "\r\n")
			return fmt.Errorf("line %d: invalid JSON: remove the comments, such as %.*q", line, valueMax, token)
		}
	}
}
