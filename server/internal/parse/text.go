package parse

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/permitd/permitd/engine/semaphore"
)

// Printable makes text safe for one line of a terminal. Control characters, bidirectional overrides and invalid UTF-8
// are shown as escapes such as \n and \x1b.
func Printable(text string) string {
	var out strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		char := text[:size]
		if (r == utf8.RuneError && size == 1) || semaphore.IsControl(r) {
			char = strings.Trim(strconv.QuoteToASCII(char), `"`)
		}
		out.WriteString(char)
		text = text[size:]
	}
	return out.String()
}

// PrintableJSON escapes the control characters that encoding/json leaves in strings, such as U+009B, which begins a
// command for a terminal. The JSON means the same.
func PrintableJSON(text []byte) []byte {
	if !slices.ContainsFunc(text, func(b byte) bool { return b > '~' }) {
		return text
	}
	out := make([]byte, 0, len(text))
	for _, r := range string(text) {
		if r > '~' && semaphore.IsControl(r) {
			out = fmt.Appendf(out, `\u%04x`, r)
		} else {
			out = utf8.AppendRune(out, r)
		}
	}
	return out
}
