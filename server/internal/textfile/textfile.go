// Package textfile reads the files that users name, up to a limit, and decodes them as editors and shells save them. It
// is apart from package parse, so that the client needs no YAML.
package textfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Decode decodes a file in UTF-8 or UTF-16, with or without a byte order mark. Other encodings are refused with the
// line, not guessed.
func Decode(file []byte) (string, error) {
	text := string(file)
	if order := utf16Order(file); order != nil {
		units := make([]uint16, len(file)/2)
		for i := range units {
			units[i] = order.Uint16(file[2*i:])
		}
		runes := utf16.Decode(units)
		if len(file)%2 != 0 || !slices.Equal(utf16.Encode(runes), units) {
			return "", errors.New("invalid UTF-16: save the file as UTF-8")
		}
		text = string(runes)
	}
	number := 0
	for line := range strings.Lines(text) {
		number++
		if !utf8.ValidString(line) || strings.ContainsRune(line, 0) {
			return "", fmt.Errorf("line %d: invalid text: save the file as UTF-8", number)
		}
	}
	return strings.TrimLeft(text, "\ufeff"), nil
}

// utf16Order recognizes UTF-16 by its byte order mark or by a first character in ASCII. It returns nil for other
// encodings.
func utf16Order(file []byte) binary.ByteOrder {
	switch {
	case len(file) < 2:
	case bytes.HasPrefix(file, []byte{0xff, 0xfe}), file[1] == 0:
		return binary.LittleEndian
	case bytes.HasPrefix(file, []byte{0xfe, 0xff}), file[0] == 0:
		return binary.BigEndian
	}
	return nil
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
