// Package diff tells people how two definitions differ, for the audit log and for import. It reads their JSON, so it
// misses no field.
package diff

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/policies"
)

// If both values have more than longValue characters, their common beginning and end are cut to margin characters each.
const longValue, margin = 120, 20

// Changes lists the fields that differ, by name: "limit 5 → 1", "policy.name none → gold", "paused".
func Changes(before, after any) []string {
	return compare(before, after, func(was, is string) string {
		was, is = shorten([]rune(was), []rune(is))
		return was + " → " + is
	})
}

// Settings lists the fields that differ from the defaults, by name: "limit 5".
func Settings(defaults, definition any) []string {
	return compare(defaults, definition, func(_, is string) string { return is })
}

// Dropped lists the settings of before that are back at their defaults in after: "policy.name gold". A pause is no
// setting.
func Dropped(defaults, before, after any) (list []string) {
	usual, _ := fields(defaults, defaults)
	was, is := fields(before, after)
	for _, name := range slices.Sorted(maps.Keys(was)) {
		if name != "paused" && was[name] != usual[name] && is[name] == usual[name] {
			list = append(list, name+" "+was[name])
		}
	}
	return list
}

func compare(before, after any, show func(was, is string) string) (list []string) {
	was, is := fields(before, after)
	all := maps.Clone(was)
	maps.Copy(all, is)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		switch {
		case was[name] == is[name]:
		case name != "paused":
			list = append(list, name+" "+show(cmp.Or(was[name], "none"), cmp.Or(is[name], "none")))
		case is[name] == "true":
			list = append(list, "paused")
		default:
			list = append(list, "resumed")
		}
	}
	return list
}

// fields returns the values of two definitions as text, by paths such as budgets.tokens.rate.
func fields(before, after any) (was, is map[string]string) {
	was, old := fieldsAndPolicy(before)
	is, next := fieldsAndPolicy(after)
	if old.IsChain() || next.IsChain() {
		listSteps(was, old)
		listSteps(is, next)
	}
	return was, is
}

// fieldsAndPolicy returns the values of a definition, and the name and the configuration of its policy.
func fieldsAndPolicy(definition any) (map[string]string, engine.Binding) {
	text, _ := json.Marshal(definition) // A definition has only strings and numbers, so this cannot fail.
	found := map[string]string{}
	flatten(found, nil, text)
	var d struct{ Policy struct{ Name, Config string } }
	_ = json.Unmarshal(text, &d)
	return found, engine.Binding{Name: d.Policy.Name, Config: d.Policy.Config}
}

// listSteps rewrites the fields of a definition's policy as a list. The field policy gets the order, such as
// "[builtin:size gold]". A setting gets the name of its step, as in policy[gold].timeout, so that it stays the same
// when the step moves. The second step of that name is policy[gold#2].
func listSteps(found map[string]string, policy engine.Binding) {
	steps, _ := policies.Steps(policy)
	if len(steps) == 0 { // There is no policy, or an invalid list, which is shown as it is.
		return
	}
	single := map[string]string{}
	for _, setting := range []string{"name", "version", "config", "on_fault", "timeout", "isolation"} {
		single[setting] = found["policy."+setting]
		delete(found, "policy."+setting)
	}
	var names []string
	seen := map[string]int{}
	for _, step := range steps {
		name := quoteIfUnclear(step.Name)
		names = append(names, name)
		seen[name]++
		if seen[name] > 1 {
			name += "#" + strconv.Itoa(seen[name])
		}
		settings := single
		if policy.IsChain() {
			settings = settingsOf(step)
		}
		delete(settings, "name")
		for setting, value := range settings {
			found["policy["+name+"]."+setting] = value
		}
	}
	found["policy"] = "[" + strings.Join(names, " ") + "]"
}

func settingsOf(step engine.Binding) map[string]string {
	text, _ := json.Marshal(step)
	settings := map[string]string{}
	flatten(settings, nil, text)
	if step.Timeout != 0 {
		settings["timeout"] = step.Timeout.String()
	}
	return settings
}

// flatten adds each leaf of value to into, under its dotted path.
func flatten(into map[string]string, path []string, value json.RawMessage) {
	var members map[string]json.RawMessage
	var text string
	switch {
	case json.Unmarshal(value, &members) == nil: // The value is an object or null.
		if members != nil && len(members) == 0 && path != nil {
			text = "{}"
		}
		for name, member := range members {
			flatten(into, append(path, name), member)
		}
	case json.Unmarshal(value, &text) != nil: // The value is a number, a boolean or a list.
		text = string(value)
	default:
		text = quoteIfUnclear(text)
	}
	into[strings.Join(path, ".")] = text
}

// quoteIfUnclear quotes a text that could be misread in a list of changes.
func quoteIfUnclear(text string) string {
	if text == "none" || strings.ContainsAny(text, " ,") || !strconv.CanBackquote(text) {
		return strconv.Quote(text)
	}
	return text
}

// shorten replaces the common beginning and end of two long values with an ellipsis.
func shorten(a, b []rune) (string, string) {
	head, tail := 0, 0
	if common := min(len(a), len(b)); common > longValue {
		for head < common && a[head] == b[head] {
			head++
		}
		for head+tail < common && a[len(a)-1-tail] == b[len(b)-1-tail] {
			tail++
		}
	}
	head, tail = max(0, head-margin), max(0, tail-margin)
	cut := func(text []rune) string {
		kept := string(text[head : len(text)-tail])
		if head > 0 {
			kept = "…" + kept
		}
		if tail > 0 {
			kept += "…"
		}
		return kept
	}
	return cut(a), cut(b)
}
