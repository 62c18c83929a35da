package lint

import (
	"fmt"
	"strings"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/diff"
)

// Detached is the warning for a name that is declared although a template defines it.
func Detached(name, pattern string) string {
	return fmt.Sprintf("once declared, %s no longer follows the template %s; permitd delete returns it", name, pattern)
}

// Dropped returns the warning for a name that is declared without settings that its template has, if there are any. The
// definitions are as for Definition.
func Dropped(name string, defaults, template, declared any) []string {
	dropped := diff.Dropped(defaults, template, declared)
	if dropped == nil {
		return nil
	}
	const text = "%s drops these settings of its template: %.1000s; permitd resize and permitd edit keep them"
	return []string{fmt.Sprintf(text, name, strings.Join(dropped, ", "))}
}

// StaysPaused is the warning for a name that is declared while it is paused through its template.
func StaysPaused(name string) string {
	return fmt.Sprintf("%s stays paused, also when its template is resumed; end that with permitd resume %[1]s", name)
}

// NoLongerPaused is the warning for a new template that takes names from paused ones.
func NoLongerPaused(pattern string, paused []string) string {
	return fmt.Sprintf(
		"the names that %s takes from the template %s are no longer paused; permitd pause '%[1]s' keeps them so",
		pattern, strings.Join(paused, " or "))
}

// TakesNames reports whether some name matches both patterns, and would follow the first.
func TakesNames(pattern, from string) bool {
	return semaphore.ComparePatterns(pattern, from) < 0 && semaphore.PatternsOverlap(pattern, from)
}
