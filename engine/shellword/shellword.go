// Package shellword writes the commands that advice, warnings and errors suggest, quoted so that people can paste them
// into a shell. It serves permitd itself, and may change in any release.
package shellword

import "strings"

// IsPlain reports whether word needs no quoting. It runs for each refusal, so it avoids a regular expression.
func IsPlain(word string) bool {
	return word != "" && !strings.ContainsFunc(word, func(c rune) bool {
		alphanumeric := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
		return !alphanumeric && !strings.ContainsRune("_./:@+,-", c)
	})
}

// escapes puts backslashes outside the quotes too, because fish reads them as escapes even between single quotes.
var escapes = strings.NewReplacer(`'`, `'\''`, `\`, `'\\'`)

// Quote returns a word as POSIX shells and fish need it.
func Quote(word string) string {
	if IsPlain(word) {
		return word
	}
	return "'" + escapes.Replace(word) + "'"
}
