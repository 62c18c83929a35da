// Package stablejson writes the JSON that is stored or signed. Its bytes do not depend on the version of Go.
package stablejson

import (
	"bytes"
	"encoding/json"
	"unicode/utf8"
)

// Marshal is json.Marshal, except that it always escapes U+FFFD. That character replaces each byte that is not valid
// UTF-8. Go 1.26 escapes it there, and Go 1.27 does not.
func Marshal(value any) ([]byte, error) {
	text, err := json.Marshal(value)
	return bytes.ReplaceAll(text, []byte(string(utf8.RuneError)), []byte(`\ufffd`)), err
}
