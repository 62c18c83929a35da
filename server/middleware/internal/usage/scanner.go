package usage

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"slices"
	"unicode/utf16"
	"unicode/utf8"
)

const (
	// depthMax is the nesting depth beyond which values are skipped.
	depthMax = 64
	// tokenMax is how many bytes of a key or a scalar are kept. Gemini's retry delay ends a long error message.
	tokenMax = 2048
)

// value is a complete JSON value. Its slices are valid only during the call of scanner.visit that receives it.
type value struct {
	// path is empty for a whole document, and otherwise looks like .choices[].text. It can have 128 KiB for each
	// of a million values, so a visitor must not copy, hash or search it.
	path []byte
	// text has the first tokenMax bytes of a scalar, without quotes.
	text []byte
	// start and end are offsets in the input.
	start, end int
	// quoted means that the value is a string.
	quoted bool
	// object means that the value is an object.
	object bool
}

// at reports whether the value has one of the paths.
func (v value) at(paths []string) bool {
	return slices.ContainsFunc(paths, func(path string) bool { return path == string(v.path) })
}

// hasKey reports whether the last step of the value's path is key.
func (v value) hasKey(key string) bool {
	dot := len(v.path) - len(key) - 1
	return dot >= 0 && v.path[dot] == '.' && string(v.path[dot+1:]) == key
}

// is reports whether the value is a literal such as true or null.
func (v value) is(literal string) bool { return !v.quoted && string(v.text) == literal }

// scanner reads JSON that arrives in pieces, in constant memory, and calls visit at the end of each value. For
// {"a":[7]} it visits 7 with the path ".a[]", then the array with ".a", and then the document with an empty path. It
// does not validate, and stops at a document that is neither an object nor an array.
//
// A decoder, even that of jsontext, keeps a whole string in memory, and one image in a reply can have many megabytes.
// It also pulls from a reader, which would take a goroutine and a pipe for each response.
type scanner struct {
	visit func(value)
	// visitText, if set, gets all bytes between the quotes of a string, in pieces, before visit gets that value.
	visitText func([]byte)
	stopped   bool

	offset int
	path   []byte
	open   []container
	// tooDeep counts the open containers beyond depthMax.
	tooDeep int
	token   []byte
	// start is the offset at which token begins.
	start    int
	inString bool
	escaped  bool
	// isKey means that the next string is a key.
	isKey bool
}

// container is an object or an array that has begun and not yet ended.
type container struct {
	object     bool
	pathLength int
	start      int
}

func (s *scanner) reset() {
	*s = scanner{visit: s.visit, visitText: s.visitText, path: s.path[:0], open: s.open[:0], token: s.token[:0]}
}

func (s *scanner) write(p []byte) {
	for len(p) > 0 && !s.stopped {
		var n int
		if s.inString {
			n = s.scanString(p)
		} else {
			n = s.scanOther(p)
		}
		s.offset += n
		p = p[n:]
	}
}

// scanString returns how much of p belongs to the current string.
func (s *scanner) scanString(p []byte) int {
	for i, c := range p {
		if c == '"' && !s.escaped {
			s.addText(p[:i])
			s.endToken(s.offset + i + 1)
			s.inString = false
			return i + 1
		}
		s.escaped = c == '\\' && !s.escaped
	}
	s.addText(p)
	return len(p)
}

func (s *scanner) addText(p []byte) {
	s.token = appendBounded(s.token, p, tokenMax)
	if s.visitText != nil && !s.isKey && s.tooDeep == 0 {
		s.visitText(p)
	}
}

// scanOther takes one byte of p, or the digits of a number, and returns how many it took.
func (s *scanner) scanOther(p []byte) int {
	n := 1
	switch c := p[0]; {
	case c == ' ' || c == '\n' || c == '\r' || c == '\t':
	case c == '{' || c == '[':
		s.push(c == '{')
	case len(s.open) == 0:
		// Outside a document, any other byte means that the input is not JSON, except for a leading byte order mark.
		const byteOrderMark = "\ufeff"
		s.stopped = s.offset >= len(byteOrderMark) || c != byteOrderMark[s.offset]
	case c == '"':
		s.inString = true
		s.start = s.offset
		s.token = s.token[:0]
	case c == ':':
		s.isKey = false
	case c == ',' || c == '}' || c == ']':
		if len(s.token) > 0 {
			s.endToken(s.offset)
		}
		s.isKey = c == ',' && s.open[len(s.open)-1].object
		if c != ',' {
			s.pop()
		}
	default:
		if len(s.token) == 0 {
			s.start = s.offset
		}
		for n < len(p) && '.' <= p[n] && p[n] <= '9' {
			n++
		}
		s.token = appendBounded(s.token, p[:n], tokenMax)
	}
	return n
}

func (s *scanner) push(object bool) {
	if len(s.open) == depthMax {
		s.tooDeep++
		return
	}
	s.open = append(s.open, container{object: object, pathLength: len(s.path), start: s.offset})
	s.isKey = object
	if object {
		s.path = append(s.path, '.')
	} else {
		s.path = append(s.path, "[]"...)
	}
}

func (s *scanner) pop() {
	if s.tooDeep > 0 {
		s.tooDeep--
		return
	}
	c := s.open[len(s.open)-1]
	s.open = s.open[:len(s.open)-1]
	s.path = s.path[:c.pathLength]
	s.visit(value{path: s.path, start: c.start, end: s.offset + 1, object: c.object})
}

// endToken handles the token that ends at the offset end. A key replaces the path's last step, and a scalar is visited.
func (s *scanner) endToken(end int) {
	switch key := s.token; {
	case s.tooDeep > 0:
	case s.isKey:
		if bytes.ContainsAny(key, `\.`) { // a dot in a key must not read as a step of the path
			key = bytes.ReplaceAll(unescape(key), []byte("."), []byte{0})
		}
		keyStart := s.open[len(s.open)-1].pathLength + len(".")
		s.path = append(s.path[:keyStart], key...)
	default:
		s.visit(value{path: s.path, text: s.token, start: s.start, end: end, quoted: s.inString})
	}
	s.token = s.token[:0]
}

// unescape decodes what stands between the quotes of a string. If that is invalid, it stays as it is.
func unescape(text []byte) []byte {
	if bytes.IndexByte(text, '\\') < 0 {
		return text
	}
	var decoded string
	if json.Unmarshal([]byte(`"`+string(text)+`"`), &decoded) != nil {
		return text
	}
	return []byte(decoded)
}

// textSize measures a JSON string that arrives in pieces, as it would be after decoding. A JSON library would
// need the whole string in one slice, and another for the result.
type textSize struct {
	bytes    int
	hasSpace bool
	// escape has the bytes of an unfinished escape sequence.
	escape []byte
}

func (t *textSize) write(p []byte) {
	t.hasSpace = t.hasSpace || bytes.IndexByte(p, ' ') >= 0
	for _, c := range p {
		switch {
		case len(t.escape) == 0 && c != '\\', len(t.escape) == 1 && c != 'u':
			t.bytes++
			t.escape = t.escape[:0]
		case len(t.escape) < len(`\u000`):
			t.escape = append(t.escape, c)
		default:
			t.bytes += encodedSize(append(t.escape[len(`\u`):], c))
			t.escape = t.escape[:0]
		}
	}
}

// encodedSize returns how many bytes of UTF-8 the four hex digits of an escape sequence stand for.
func encodedSize(digits []byte) int {
	var code [2]byte
	_, _ = hex.Decode(code[:], digits) // The upstream will refuse invalid digits.
	if r := rune(code[0])<<8 | rune(code[1]); !utf16.IsSurrogate(r) {
		return utf8.RuneLen(r)
	}
	return utf8.UTFMax / 2
}

func appendBounded(buffer, p []byte, limit int) []byte {
	return append(buffer, p[:min(len(p), limit-len(buffer))]...)
}
