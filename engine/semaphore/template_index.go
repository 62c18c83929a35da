package semaphore

import (
	"maps"
	"slices"
	"strings"
)

// Each new name needs its template, and so does each idle name in a list. With 1,000 templates, trying them all would
// take 10 µs for each name. So the templates are grouped by their prefix, which is the text before the first *. If the
// prefixes are ci/, db/ and deploy/, the name deploy/api is looked up twice: by its first three bytes, and by its first
// seven.

// templateIndex finds the template of a name.
type templateIndex struct {
	// groups has the templates of each prefix, the most specific first. A group is replaced, and never changed.
	groups map[string][]*Template
	// lengths has the lengths of the prefixes in ascending order, including those of deleted templates.
	lengths []int
}

func prefixOf(pattern string) string {
	prefix, _, _ := strings.Cut(pattern, "*")
	return prefix
}

// reindex must be called after the template of pattern was added, replaced or deleted.
func (ts *templates) reindex(pattern string) {
	prefix := prefixOf(pattern)
	var group []*Template
	for _, t := range ts.list {
		if strings.HasPrefix(t.Pattern, prefix) && prefixOf(t.Pattern) == prefix {
			group = append(group, t)
		}
	}
	if group == nil {
		delete(ts.index.groups, prefix)
		return
	}
	if ts.index.groups == nil {
		ts.index.groups = map[string][]*Template{}
	}
	ts.index.groups[prefix] = group
	if i, found := slices.BinarySearch(ts.index.lengths, len(prefix)); !found {
		ts.index.lengths = slices.Insert(ts.index.lengths, i, len(prefix))
	}
}

// snapshot returns a copy for find and match, which later changes of the templates do not reach.
func (ts *templates) snapshot() *templates {
	index := templateIndex{groups: maps.Clone(ts.index.groups), lengths: slices.Clone(ts.index.lengths)}
	return &templates{list: slices.Clone(ts.list), index: index}
}

// match returns the template for a name; nil if there is none.
func (ts *templates) match(name string) (best *Template) {
	for _, length := range ts.index.lengths {
		if length > len(name) {
			break
		}
		group := ts.index.groups[name[:length]]
		i := slices.IndexFunc(group, func(t *Template) bool { return Matches(t.Pattern, name) })
		if i >= 0 && (best == nil || ComparePatterns(group[i].Pattern, best.Pattern) < 0) {
			best = group[i]
		}
	}
	return best
}
