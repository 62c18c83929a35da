// Package shellword quotes names for the commands that the engine's errors suggest. The server's counterpart is
// server/internal/cmdline, which the engine cannot import.
package shellword

import (
	"regexp"
	"strings"
)

var plainWord = regexp.MustCompile(`^[\w./:@+,-]+$`)

// escapes puts backslashes outside the quotes too, because fish reads them as escapes even between single quotes.
var escapes = strings.NewReplacer(`'`, `'\''`, `\`, `'\\'`)

// Quote returns a word as POSIX shells and fish need it.
func Quote(word string) string {
	if plainWord.MatchString(word) {
		return word
	}
	return "'" + escapes.Replace(word) + "'"
}
