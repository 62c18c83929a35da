package auth

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// words returns all texts of up to length letters of an alphabet.
func words(alphabet string, length int) []string {
	all := []string{""}
	for i := 0; len(all[i]) < length; i++ {
		for _, letter := range alphabet {
			all = append(all, all[i]+string(letter))
		}
	}
	return all
}

// Each pair of short patterns is compared with brute force: regular expressions try all short names.
func TestATokenSeesSomeOfAPatternIfOneNameMatchesBoth(t *testing.T) {
	patterns := map[string]*regexp.Regexp{}
	for _, pattern := range words("ab*", 3) {
		patterns[pattern] = regexp.MustCompile("^" + strings.ReplaceAll(pattern, "*", ".*") + "$")
	}
	names := words("ab", 4)
	for own, a := range patterns {
		for asked, b := range patterns {
			want := slices.ContainsFunc(names, func(name string) bool {
				return a.MatchString(name) && b.MatchString(name)
			})
			token := Principal{Semaphores: []string{own}}
			if got := token.SeesSome(asked); got != want {
				t.Errorf("a token for %q sees some of %q: got %v, want %v", own, asked, got, want)
			}
		}
	}
}
