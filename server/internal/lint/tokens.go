package lint

import (
	"fmt"
	"strconv"

	"github.com/permitd/permitd/server/internal/parse"
)

// Tokens returns what is doubtful in a valid file of tokens.
func Tokens(file []byte) (warnings []string) {
	var entries []struct {
		Semaphores  []string `yaml:"semaphores"`
		PriorityMax *int     `yaml:"priority_max"`
	}
	// The error is about the fields that entries lacks.
	lines, _ := parse.YAML(file, &entries)
	for i, e := range entries {
		at := strconv.Itoa(i)
		for _, pattern := range e.Semaphores {
			if text := Pattern(pattern); text != "" {
				warnings = append(warnings, fmt.Sprintf("line %d: %s", lines.Of(at, "semaphores"), text))
			}
		}
		if e.PriorityMax == nil && lines.Has(at, "priority_max") {
			warnings = append(warnings, fmt.Sprintf("line %d: priority_max is empty, which allows every priority",
				lines.Of(at, "priority_max")))
		}
	}
	return warnings
}
