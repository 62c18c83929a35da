package engine

import (
	"context"
	"strings"
	"time"
)

// DeclaredPrefix begins the keys under which servers note what they have applied of a file of definitions. The rest of
// such a key is "semaphores/NAME", "templates/PATTERN" or "policies/NAME". A record is deleted with its name.
const DeclaredPrefix = "declared/"

// ReadDeclared returns the records under DeclaredPrefix, by their keys without that prefix. It first deletes those
// whose names have gone without forgetDeclared, as a semaphore does that expires or is undeclared.
func (e *Engine) ReadDeclared(ctx context.Context) (map[string]string, error) {
	return runOnLeader(ctx, e, waitForCommit, func(l *leader, _ time.Duration) (map[string]string, error) {
		records := map[string]string{}
		for key, record := range l.values {
			key, isRecord := strings.CutPrefix(key, DeclaredPrefix)
			if isRecord && !l.forgetDeclared(key) {
				records[key] = record
			}
		}
		return records, nil
	})
}

// forgetDeclared deletes the record of a key such as "semaphores/db", unless that name is still defined. It reports
// whether it has deleted a record.
func (l *leader) forgetDeclared(key string) bool {
	var isGone bool
	switch section, name, _ := strings.Cut(key, "/"); section {
	case "semaphores":
		isGone = !l.state.IsDeclared(name)
	case "templates":
		isGone = !l.state.HasTemplate(name)
	case "policies":
		isGone = l.values["policy/"+name] == ""
	}
	if !isGone || l.values[DeclaredPrefix+key] == "" {
		return false
	}
	_ = l.changeValues([]Entry{{Key: DeclaredPrefix + key}}) // This cannot fail for the deletion of a value.
	return true
}
