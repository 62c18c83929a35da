package shellword

import (
	"slices"
	"strings"
)

// Command returns a command line of permitd that can be pasted into a shell, whatever the arguments are.
func Command(verb string, args ...string) string {
	words := []string{"permitd", verb}
	if slices.ContainsFunc(args, looksLikeFlag) {
		words = append(words, "--")
	}
	for _, arg := range args {
		words = append(words, Quote(arg))
	}
	return strings.Join(words, " ")
}

// CommandWithFlags is Command with flags, which must be quoted already. They come last, unless the arguments need "--".
func CommandWithFlags(verb, flags string, args ...string) string {
	if slices.ContainsFunc(args, looksLikeFlag) {
		return Command(verb+" "+flags, args...)
	}
	return Command(verb, args...) + " " + flags
}

func looksLikeFlag(arg string) bool { return strings.HasPrefix(arg, "-") }

// NameOrPlaceholder returns name if a command can take it as it is, and otherwise NAME. It does not allocate.
func NameOrPlaceholder(name string) string {
	if IsPlain(name) && !looksLikeFlag(name) {
		return name
	}
	return "NAME"
}
