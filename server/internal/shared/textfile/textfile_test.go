package textfile

import (
	"errors"
	"strings"
	"testing"
)

func TestATokenSurvivesEditorsAndShells(t *testing.T) {
	for _, text := range []string{
		"ab\r",
		"\ufeffab\r\n",                   // UTF-8 with a byte order mark
		"\xff\xfea\x00b\x00\r\x00\n\x00", // UTF-16LE with a mark
		"\xfe\xff\x00a\x00b",             // UTF-16BE with a mark
	} {
		if token, err := Token([]byte(text)); token != "ab" || err != nil {
			t.Errorf(`%q: got the token %q and the error %v, want "ab"`, text, token, err)
		}
	}
	for _, text := range []string{
		"secret\nsecret",   // two lines
		"secret\xe9",       // Latin-1
		"a\x00b\x00",       // UTF-16 without a mark
		"\xff\xfea",        // UTF-16 with an odd length
		"\xff\xfe\x00\xd8", // half of a surrogate pair
	} {
		if _, err := Token([]byte(text)); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: got %v, want an error that does not show the secret", text, err)
		}
	}
}

// Read checks that the first headSize bytes are text. Leading letters shift that border into the middle of an emoji.
func TestALargeDocumentIsReadWholeWhereverItsHeadEnds(t *testing.T) {
	for _, encoding := range []struct{ mark, letter, emoji string }{
		{"", "a", "😀"},                            // UTF-8
		{"\xff\xfe", "a\x00", "\x3d\xd8\x00\xde"}, // UTF-16LE
		{"\xfe\xff", "\x00a", "\xd8\x3d\xde\x00"}, // UTF-16BE
	} {
		for shift := range 4 {
			want := encoding.mark + strings.Repeat(encoding.letter, shift+1) + strings.Repeat(encoding.emoji, headSize/4)
			if got, err := Read(strings.NewReader(want), "file", DocumentMax); err != nil || string(got) != want {
				t.Errorf("%q: got %d bytes and %v, want %d bytes", want[:12], len(got), err, len(want))
			}
		}
	}
}

func TestABinaryDocumentIsRefusedByItsHead(t *testing.T) {
	for _, pattern := range []string{"\x00", "\xff", "\x1f\x8b", "\x00asm\x01\x00\x00\x00"} {
		pipe := strings.NewReader(strings.Repeat(pattern, 2*headSize))
		_, err := Read(pipe, "file", DocumentMax)
		if read := int(pipe.Size()) - pipe.Len(); !errors.Is(err, ErrNotText) || read != headSize {
			t.Errorf("%q: got %v after %d bytes, want ErrNotText after %d", pattern, err, read, headSize)
		}
	}
}

func TestPEMBecomesUTF8WithoutAMark(t *testing.T) {
	for file, want := range map[string]string{
		"\ufeff--":            "--",
		"\ufeff-\n\ufeff-":    "-\n-", // Two files were joined.
		"-\n\ufeff-\n\ufeff-": "-\n-\n-",
		"\xff\xfe-\x00-\x00":  "--",
		"caf\xe9\n--":         "caf\xe9\n--", // A comment in Latin-1 stays as it is.
	} {
		if got := string(PEM([]byte(file))); got != want {
			t.Errorf("%q: got %q, want %q", file, got, want)
		}
	}
}
