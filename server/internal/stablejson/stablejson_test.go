package stablejson

import "testing"

func TestUnusualTextHasTheSameBytesWithEveryGo(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"M\xfcller":         `"M\ufffdller"`,
		"M\ufffdller":       `"M\ufffdller"`,
		"\\\xe2\x82":        `"\\\ufffd\ufffd"`,
		"<&>\x00\b\n\u2028": `"\u003c\u0026\u003e\u0000\b\n\u2028"`,
		"\x7fü\U0001FAE9":   "\"\x7fü\U0001FAE9\"",
	} {
		got, err := Marshal(text)

		if err != nil || string(got) != want {
			t.Errorf("%+q: got %s and the error %v, want %s", text, got, err, want)
		}
	}
}
