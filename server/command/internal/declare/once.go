package declare

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/diff"
)

// once is the part of one import of a Declarer that follows the records of record.go. An entry is imported as by
// permitd import if it is declared but has no record, as after an upgrade, and with Importer.Lower. saveIntent and
// finish do nothing if their receiver is nil.
type once struct {
	// source is the whole file, file is its hash, and versions has the version of each of its entries.
	source   *File
	file     string
	versions map[string]string
	// lastVersions is versions of the server's last import. It is nil at a start.
	lastVersions map[string]string
	isRecheck    bool
	// records has the JSON of the cluster's records, by recordKey.
	records map[string]string
	// save stores records.
	save func(context.Context, map[string]string) error

	// policies has the next record of each policy.
	policies map[string]record
}

func recordKey(section, name string) string { return section + "/" + name }

// record returns the stored record of a key. A record that does not decode counts as missing.
func (o *once) record(key string) (r record) {
	if json.Unmarshal([]byte(o.records[key]), &r) != nil {
		return record{}
	}
	return r
}

// merge is record.merge for the entry of a key. It overwrites also if the entry has no record.
func (o *once) merge(key string, file fileEntry, server settings, overwrites bool) (next record, kept []string) {
	last := o.record(key)
	return last.merge(file, server, occasion{
		file:       o.file,
		sawChange:  o.lastVersions != nil && o.lastVersions[key] != o.versions[key],
		isRecheck:  o.isRecheck,
		overwrites: overwrites || len(last.Versions) == 0,
	})
}

// mergeEntry sets e.merged, e.refusedLimit and e.record, after e was read.
func (o *once) mergeEntry(e *definitionEntry, lower bool) {
	key := recordKey(e.section, e.name)
	file, server := e.asFileEntry(o.source), settingsOf(e.before)
	isDeclared := e.rev > 0 && !e.createdByRequest
	var kept []string
	e.record, kept = o.merge(key, file, server, lower || !isDeclared)
	e.merged = e.written
	e.refusedLimit = e.keepLimit(lower || !isDeclared || len(o.record(key).Versions) > 0)
	// keepManualSettings keeps these settings anyway, unless the file has them.
	kept = slices.DeleteFunc(kept, func(path string) bool {
		return file.read[path] == "" && slices.Contains([]string{"paused", "policy", "shadow", "disabled_slots"}, path)
	})
	e.keptByHand = len(kept) > 0
	if e.keptByHand {
		mixed := maps.Clone(file.values)
		for _, path := range kept {
			mixed[path] = server[path]
		}
		e.merged = mixed.definition()
		if file.read["disabled_slots"] != "" && e.merged.Lists().DisabledSlots == nil {
			e.merged.Limits = copyLimits(e.merged)
			e.merged.DisabledSlots = []string{}
		}
	}
	e.keepManualSettings(false /* prune */)
	if !e.keptByHand {
		return
	}
	// The two may not fit together, as a new share_max of 5 and a limit that was lowered to 2. The newer one then wins.
	if _, err := normalize(e.merged); err != nil && e.record.Provisional == "" {
		o.mergeEntry(e, true /* lower */)
	} else if err != nil {
		e.merged = e.before
		e.record = o.record(key)
	}
}

// begin returns the file to import in place of f. A policy of that file has the server's active module, if an operator
// has activated that by hand.
func (o *once) begin(ctx context.Context, im *Importer, c *client.Client, f *File) (*File, error) {
	o.policies = map[string]record{}
	if len(f.Policies) == 0 {
		return f, nil
	}
	stored, err := cli.Collect(c.Policies(ctx))
	if err != nil {
		return nil, err
	}
	active := map[string]string{}
	for _, p := range stored {
		if len(p.Versions) > 0 {
			active[p.Name] = p.Versions[0].SHA256
		}
	}
	result := *f
	result.Policies = maps.Clone(f.Policies)
	for name, m := range f.Policies {
		key := recordKey(sectionPolicies, name)
		next, kept := o.merge(key, m.asFileEntry(), settings{"active": active[name]}, im.Lower || active[name] == "")
		o.policies[key] = next
		if len(kept) == 0 {
			continue
		}
		im.Warn(fmt.Sprintf("the policy %s differs from the file, and keeps the version %.12s that was activated by hand; "+
			"permitd import resets it", name, active[name]))
		if m.Module, err = c.ModuleVersion(ctx, name, active[name]); err != nil {
			return nil, err
		}
		result.Policies[name] = m
	}
	return &result, nil
}

// saveIntent stores the provisional records before the import changes anything. If the server then dies halfway, the
// others neither take its values for changes by hand, nor miss that they must replace them.
func (o *once) saveIntent(ctx context.Context, entries []*definitionEntry) error {
	if o == nil {
		return nil
	}
	next := maps.Clone(o.policies)
	for _, e := range entries {
		next[recordKey(e.section, e.name)] = e.record
	}
	changed := map[string]string{}
	for key, r := range next {
		if r.Provisional != "" && o.records[key] != "" && jsonOf(r) != o.records[key] {
			changed[key] = jsonOf(r)
		}
	}
	return o.save(ctx, changed)
}

// finish stores the records of what the server now has, and warns of the entries that differ from the file. complete
// says that all writes have succeeded.
func (o *once) finish(ctx context.Context, im *Importer, entries []*definitionEntry, complete bool) error {
	if o == nil {
		return nil
	}
	next := map[string]record{}
	if complete {
		maps.Copy(next, o.policies)
	}
	for _, e := range entries {
		if !complete && !e.applied {
			continue
		}
		// A higher limit that has stayed differs from this record, so later imports take it for a change by hand.
		next[recordKey(e.section, e.name)] = e.record
		if e.keptByHand {
			asInFile := *e
			asInFile.merged = e.written
			asInFile.keepManualSettings(false /* prune */)
			changes := strings.Join(diff.Changes(canonical(asInFile.merged), canonical(e.merged)), ", ")
			im.Warn(fmt.Sprintf("%s differs from the file, and keeps what was changed by hand: %.1000s; "+
				"permitd import --lower resets it", displayName(e.section, e.name), changes))
		}
	}
	changed := map[string]string{}
	for key, r := range next {
		text := jsonOf(r.confirmed())
		if text != o.records[key] || text != jsonOf(r) { // In the second case, saveIntent has replaced the record.
			changed[key] = text
		}
	}
	return o.save(ctx, changed)
}
