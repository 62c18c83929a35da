package declare

import (
	"encoding/binary"
	"strings"
	"testing"
	"unicode/utf16"
)

func inUTF16(order binary.AppendByteOrder, text string) string {
	var file []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		file = order.AppendUint16(file, unit)
	}
	return string(file)
}

// savedForms returns a text as editors and shells may save it.
func savedForms(text string) map[string]string {
	return map[string]string{
		"plain":             text,
		"a byte order mark": "\ufeff" + text,
		"CRLF":              strings.ReplaceAll(text, "\n", "\r\n"),
		"CR":                strings.ReplaceAll(text, "\n", "\r"),
		"UTF-16LE":          inUTF16(binary.LittleEndian, "\ufeff"+text),
		"UTF-16BE":          inUTF16(binary.BigEndian, "\ufeff"+text),
		"a document marker": "--- " + text,
		"a YAML comment":    text + "\n# It's ours.",
		"joined files":      "\ufeff" + text + "\n\ufeff---\n\ufeff\ufefftemplates: {}",
		"two documents":     text + "\n---\ntemplates: {}",
	}
}

// JSON is read as YAML, which could take a comment for a value, such as the name of a slot. Each comment is in line 2.
func TestACommentInJSONIsRefusedWithItsLine(t *testing.T) {
	for _, fields := range []string{
		"\"slots\": [\"a\",\n// \"b\"\n]",
		"\"slots\": [\"a\",\n//\"b\",\n\"c\",]",
		"\"slots\": [\"a\",\n//b\n]",
		"\"slots\": [\n\"a\", // the first\n\"b\"]",
		"\"slots\": [\"a\",\n/* \"b\",\n\"c\" */]",
		"\"slots\": [\"a\",\n\u00a0// \"b\"\n]",
		"\"slots\": [1,\n2 // , 3\n]",
		"\"slots\": [1,\n2// two\n]",
		"\"slots\": [1\n// , 2\n]",
		"slots: ['a',\n// 'b'\n]",
		"\"share_overrides\": {\"a\": 1,\n// \"b\": 2\n}",
		"\"limit\": 1,\n// \"ttl\": \"1m\"\n",
	} {
		for form, file := range savedForms(`{"semaphores": {"db": {` + fields + `}}}`) {
			_, err := Read([]byte(file), noFiles, nil)
			const want = "line 2: invalid JSON: remove the comments"
			if err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("%q, %s: got the error %v, want %s", fields, form, err, want)
			}
		}
	}
}

// Each file maps to the slots that it must yield, joined by "|".
func TestSlashesInANameAreNoComment(t *testing.T) {
	for text, want := range map[string]string{
		`{"semaphores": {"db": {"slots": ["a/*", "*/b", "// \" // c"]}}}`: `a/*|*/b|// " // c`,
		`{"semaphores": {"db": {"slots": ['// a', http://b]}}} # // c`:    "// a|http://b",
		`{semaphores: {db: {slots: [//nas/a, b/*, c*/d, 1//2]}}}`:         "//nas/a|b/*|c*/d|1//2",
		"\nsemaphores:\n  db:\n    slots:\n    - //nas\n    - a // b":     "//nas|a // b",
	} {
		for form, file := range savedForms(text) {
			f, err := Read([]byte(file), noFiles, nil)
			if err != nil {
				t.Errorf("%q, %s: got the error %v, want none", text, form, err)
			} else if got := strings.Join(f.Semaphores["db"].Slots, "|"); got != want {
				t.Errorf("%q, %s: got the slots %s, want %s", text, form, got, want)
			}
		}
	}
}
