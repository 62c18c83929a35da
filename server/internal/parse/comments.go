package parse

import (
	"fmt"
	"regexp"
	"strings"
)

// People write // and /* comments in JSON files. But those files are read as YAML, which takes such a comment for a
// value: the line `// "b"` in a list would become an item. This file finds these comments, so that they can be refused.
//
// The difficulty is YAML's flow style, which has braces and brackets like JSON, but needs no quotes. There, [//nas/a]
// and [2024/*] are valid lists of names. So the text is split into tokens, and those that look like names are skipped.

// yamlPreamble matches the white space, comments and markers that may precede a document.
const yamlPreamble = `^(?:\s|#[^\r\n]*[\r\n]|---)*`

var (
	// flowStart matches a text that begins like JSON or flow style. Other texts are not searched for comments.
	flowStart = regexp.MustCompile(yamlPreamble + `[{\[/]`)
	// jsonStart matches a text that is taken for JSON, because its first key or item has double quotes or begins with
	// a slash. In other flow style, only the comments that match unlikeName are refused.
	jsonStart = regexp.MustCompile(yamlPreamble + `[\s{\[]*["/]`)
	// flowToken matches the next token, by the first alternative that fits. Only comments are captured in a group.
	flowToken = regexp.MustCompile(strings.Join([]string{
		// Group 1 is a comment that begins like a path, as in `//ci/old, prod`. It differs from a list of paths in that
		// no other path follows the comma, and no bracket closes on its line.
		`(//[\w.-]+/[^\s",\]}]*[ \t]*,[ \t]*(?:[^\s#/\]}]|/[^/\]}])[^\]}\r\n]*)[\r\n]`,
		// These are paths that make up a whole item, as in [//nas/a, //nas].
		`//[\w.-]+(?:/[^\s",\]}]*\s*[,\]}]|\])`,
		// Group 2 is any other comment, including a block comment directly after a number.
		`(//[^\r\n]*|/\*(?s:.*?)(?:\*/|$)|\d+/\*[^*/\]}]*\*/)`,
		// Slashes mean nothing in a quoted string or in a YAML comment.
		`"(?s:\\.|[^"\\])*"|'[^']*'`,
		`#[^\r\n]*`,
		// These are values without quotes, such as 2024/*, 10s and http://a.
		`\d[\w.:-]*/\*`,
		`(?:true|false|null|\d\w*)\b`,
		`[\pL_](?:[^,:#\[\]{}\r\n]|:/|\b#)*`,
	}, "|"))
	// unlikeName matches a comment that cannot be a path, because a space, a quote or nothing follows its // or /*.
	unlikeName = regexp.MustCompile(`^..(?:[\s"']|$)`)
	// leaksValue matches a comment of which YAML would read a part as if it stood outside, as the c of `// b, c`.
	// That is whatever follows a comma, except another comment.
	leaksValue = regexp.MustCompile(`,\s*(?:[^\s#/]|/[^/])`)
)

// RefuseJSONComments returns an error with the line of the first comment in a decoded text that is meant as JSON.
func RefuseJSONComments(text string) error {
	return refuseComments(text, func(string) bool { return true })
}

// refuseComments is RefuseJSONComments, but refuses only the comments for which harmful returns true.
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
		start := end + span[0]
		end += span[1]
		token := strings.TrimRight(text[start:end], "\r\n")
		isComment := span[2] >= 0 || span[4] >= 0 // Group 1 or group 2 has matched.
		if isComment && (isJSON || unlikeName.MatchString(token)) && harmful(token) {
			before := text[:start] // Its lines may end in LF, CR or both.
			line := 1 + strings.Count(before, "\n") + strings.Count(before, "\r") - strings.Count(before, "\r\n")
			return fmt.Errorf("line %d: invalid JSON: remove the comments, such as %.*q", line, valueMax, token)
		}
	}
}
