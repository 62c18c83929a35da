// Package textfile reads the files that users name, up to a limit, and decodes them as editors and shells save them. It
// is apart from package parse, so that the client needs no YAML.
package textfile

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	encodings "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Decode decodes a file in UTF-8, or in UTF-16 with a byte order mark. Other encodings are refused with the line, not
// guessed.
func Decode(file []byte) (string, error) {
	decoded, _, err := transform.Bytes(encodings.BOMOverride(transform.Nop), file)
	if err != nil {
		return "", err
	}
	text := string(decoded)
	isUTF8 := utf8.Valid(file)
	number := 0
	for line := range strings.Lines(text) {
		number++
		if strings.ContainsRune(line, 0) {
			const cause = "a NUL character, as in UTF-16 without a byte order mark"
			return "", fmt.Errorf("line %d: invalid text: %s; save the file as UTF-8", number, cause)
		}
		// RuneError also stands for invalid UTF-8, and for what the decoder has found damaged in UTF-16.
		if !isUTF8 && strings.ContainsRune(line, utf8.RuneError) {
			return "", fmt.Errorf("line %d: invalid text: save the file as UTF-8", number)
		}
	}
	return strings.TrimLeft(text, "\ufeff"), nil
}

// DropMarks removes the byte order marks at the start of lines, which remain where files were joined with cat. It is
// for formats in which no line can begin with a user's text.
func DropMarks(text string) string {
	if !strings.Contains(text, "\ufeff") { // This saves the copy of a large file.
		return text
	}
	return leadingMarks.ReplaceAllString(text, "$1")
}

var leadingMarks = regexp.MustCompile(`(^|[\r\n])\x{feff}+`)

// PEM returns a file of certificates or keys in UTF-8, without byte order marks. The package pem would skip the block
// behind such a mark. Unlike Decode, it refuses nothing, since the text between the blocks may have any encoding.
func PEM(file []byte) []byte {
	decoded, _, _ := transform.Bytes(encodings.BOMOverride(transform.Nop), file) // The decoder replaces what is invalid.
	return []byte(DropMarks(string(decoded)))
}

// Token reads a secret from a file, a flag or a variable, without the white space around it. Errors never show the
// secret.
func Token(file []byte) (string, error) {
	text, err := Decode(file)
	text = strings.TrimSpace(text)
	if strings.ContainsFunc(text, unicode.IsControl) {
		return "", errors.New("a token is one line without control characters")
	}
	return text, err
}
