// Package cmdline writes the permitd commands that advice, warnings and errors suggest, quoted so that people can paste
// them into a shell.
package cmdline

import (
	"regexp"
	"slices"
	"strings"
)

// Format writes a command line that can be pasted into a shell, whatever the arguments are.
func Format(verb string, args ...string) string {
	words := []string{"permitd", verb}
	if slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "-") }) {
		words = append(words, "--")
	}
	for _, arg := range args {
		words = append(words, Quote(arg))
	}
	return strings.Join(words, " ")
}

var plainWord = regexp.MustCompile(`^[\w./:@+,-]+$`)

// Quote returns a word as a POSIX shell needs it.
func Quote(word string) string {
	if plainWord.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
