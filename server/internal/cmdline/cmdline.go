// Package cmdline writes the permitd commands that advice, warnings and errors suggest, quoted so that people can paste
// them into a shell.
package cmdline

import (
	"slices"
	"strings"

	"github.com/permitd/permitd/engine/shellword"
)

// Format writes a command line that can be pasted into a shell, whatever the arguments are.
func Format(verb string, args ...string) string {
	words := []string{"permitd", verb}
	if slices.ContainsFunc(args, looksLikeFlag) {
		words = append(words, "--")
	}
	for _, arg := range args {
		words = append(words, shellword.Quote(arg))
	}
	return strings.Join(words, " ")
}

// FormatWithFlags is Format with flags, which must be quoted already. They come last, unless the arguments need "--".
func FormatWithFlags(verb, flags string, args ...string) string {
	if slices.ContainsFunc(args, looksLikeFlag) {
		return Format(verb+" "+flags, args...)
	}
	return Format(verb, args...) + " " + flags
}

func looksLikeFlag(arg string) bool { return strings.HasPrefix(arg, "-") }

// NameOrPlaceholder returns name if a command can take it as it is, and otherwise NAME. It does not allocate.
func NameOrPlaceholder(name string) string {
	if shellword.IsPlain(name) && !looksLikeFlag(name) {
		return name
	}
	return "NAME"
}
