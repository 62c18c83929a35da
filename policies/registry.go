package policies

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
)

// Store is what a Host needs of the leader's engine: an *engine.Engine.
//
// The key policy/NAME has a record as JSON, module/SHA256/NNN has a piece of a module, and policy/ has the last
// revision.
type Store interface {
	Read(ctx context.Context, prefix string) (map[string]string, error)
	Change(ctx context.Context, next func(read func(key string) string) ([]engine.Entry, error)) error
	Semaphores(ctx context.Context, prefix, after string, count int) (list []engine.Semaphore, more bool, err error)
}

const (
	policyPrefix = "policy/"
	modulePrefix = "module/"
	// revKey cannot be the key of a policy, because no policy has an empty name.
	revKey = policyPrefix
	// pieceMax limits a stored piece of a module, in bytes.
	pieceMax = 256 << 10
	// sumMin is the fewest digits of a SHA-256 that name a version.
	sumMin = 8
)

// record is a policy as the store has it.
type record struct {
	Rev int64 `json:"rev"`
	// Versions has the active version first.
	Versions []Version `json:"versions"`

	// builtin is nil if the policy is stored.
	builtin *Builtin
}

// find returns the SHA-256 of a version by its first digits; "" is the one in use.
func (r *record) find(version string) (string, error) {
	if version == "" {
		return r.Versions[0].SHA256, nil
	}
	found := ""
	for _, v := range r.Versions {
		if len(version) >= sumMin && strings.HasPrefix(v.SHA256, version) {
			if found != "" {
				return "", errorf(ErrUnknownVersion, "several versions begin with %s: give more digits", version)
			}
			found = v.SHA256
		}
	}
	if found == "" {
		return "", errorf(ErrUnknownVersion,
			"the policy has no version %.64q. It keeps the last %d at most; name one by at least %d digits of its SHA-256",
			version, VersionsKept, sumMin)
	}
	return found, nil
}

// with returns the versions after an upload: the new one, those that bindings name, and of the others the newest for
// which there is room.
func (r *record) with(v Version, uses []use, room int) []Version {
	if r == nil {
		return []Version{v}
	}
	versions := []Version{r.asNewest(v)}
	for _, old := range r.Versions {
		switch {
		case old.SHA256 == v.SHA256: // It is only activated again.
			versions[0].At = old.At
			versions[0].By = old.By
		case named(uses, old.SHA256):
			versions = append(versions, old)
		case len(versions) < VersionsKept && old.Size <= room:
			room -= old.Size
			versions = append(versions, old)
		}
	}
	return versions
}

// asNewest dates an upload after all stored versions, even if an earlier leader's clock was ahead. Only these dates
// tell a rollback from an upgrade.
func (r *record) asNewest(v Version) Version {
	for _, old := range r.Versions {
		if !v.At.After(old.At) {
			v.At = old.At.Add(time.Millisecond)
		}
	}
	return v
}

func (r *record) has(sum string) bool {
	return slices.ContainsFunc(r.Versions, func(v Version) bool { return v.SHA256 == sum })
}

// Change says who changes a policy, and what the change depends on.
type Change struct {
	// By names who makes the change, and is shown as Version.By.
	By string
	// IfRev, if positive, makes the change fail with semaphore.ErrRevMismatch unless it is the policy's Rev.
	IfRev int64
	// IfAbsent makes the change fail with semaphore.ErrRevMismatch if the policy exists.
	IfAbsent bool
}

func (c Change) check(r *record) error {
	switch {
	case c.IfAbsent && r != nil:
		return &engine.Error{Kind: semaphore.ErrRevMismatch.Kind, Detail: "the policy already exists"}
	case c.IfRev > 0 && r == nil:
		return &engine.Error{Kind: semaphore.ErrRevMismatch.Kind, Detail: "the policy was deleted meanwhile"}
	case c.IfRev > 0 && r.Rev != c.IfRev:
		return errorf(semaphore.ErrRevMismatch,
			"the policy was changed meanwhile: it has revision %d, not %d", r.Rev, c.IfRev)
	}
	return nil
}

// Put stores a module as the newest version of a policy. When Put returns, that version weighs all new requests, except
// where a binding names another. created reports whether the policy is new. Uploading the same module again changes
// nothing.
//
// The error is a *Refusal for an unusable module, semaphore.ErrInvalid for a bad name, semaphore.ErrRevMismatch,
// ErrTooMany, ErrBusy, or an error of the engine.
func (h *Host) Put(ctx context.Context, name string, module []byte, c Change) (_ Policy, created bool, err error) {
	if err := semaphore.ValidText("name", name, 1, semaphore.NameMax); err != nil {
		return Policy{}, false, err
	}
	s, err := h.leading()
	if err != nil {
		return Policy{}, false, err
	}
	program, report, err := h.build(ctx, module)
	if err != nil {
		return Policy{}, false, err
	}
	h.changing.Lock()
	defer h.changing.Unlock()
	run := newRunner(report.SHA256, program, h.slots, h.background)
	uses, room, err := h.admit(ctx, s, name, run, len(module))
	if err != nil {
		run.release()
		return Policy{}, false, err
	}
	version := Version{report, time.Now().UTC().Truncate(time.Millisecond), c.By}
	next := func(old *record) []Version { return old.with(version, uses, room) }
	r, previous, err := writeVersion(ctx, s, name, version, string(module), next, c)
	if err != nil {
		run.release()
		return Policy{}, false, err
	}
	h.install(name, r, run, uses)
	h.tidy(ctx, s)
	p := h.describe(name, r, uses)
	p.PreviousSHA256 = previous
	p.Versions = slices.Clone(p.Versions)
	p.Versions[0].Warnings = report.Warnings // An earlier release may have stored the same module with fewer checks.
	return p, previous == "", nil
}

// admit checks that a new version has room and accepts the configurations that are bound. room is that of roomFor.
func (h *Host) admit(ctx context.Context, s Store, name string, run *runner, size int) (_ []use, room int, err error) {
	uses, err := readUses(ctx, s)
	if err != nil {
		return nil, 0, err
	}
	if room, err = roomFor(ctx, s, name, size, uses[name]); err != nil {
		return nil, 0, err
	}
	return uses[name], room, h.warm(run, name, uses[name])
}

// CheckPut is a dry run of Put, with the same errors.
func (h *Host) CheckPut(ctx context.Context, name string, module []byte) (Report, error) {
	s, err := h.leading()
	if err := cmp.Or(semaphore.ValidText("name", name, 1, semaphore.NameMax), err); err != nil {
		return Report{}, err
	}
	program, report, err := h.build(ctx, module)
	if err != nil {
		return report, err
	}
	run := newRunner(report.SHA256, program, h.slots, h.background)
	defer run.release()
	_, _, err = h.admit(ctx, s, name, run, len(module))
	return report, err
}

// AddVersion stores a module of an existing policy for bindings that name its version; the version in use stays. The
// next Put may drop it if nothing is bound to it by then. Errors: those of Put, ErrUnknown.
func (h *Host) AddVersion(ctx context.Context, name string, module []byte, c Change) (Policy, error) {
	s, err := h.leading()
	if err != nil {
		return Policy{}, err
	}
	report, err := h.Check(ctx, module)
	if err != nil {
		return Policy{}, err
	}
	h.changing.Lock()
	defer h.changing.Unlock()
	p, err := h.Get(ctx, name)
	if err != nil || slices.ContainsFunc(p.Versions, func(v Version) bool { return v.SHA256 == report.SHA256 }) {
		return p, err
	}
	size := len(module)
	for _, v := range p.Versions {
		size += v.Size
	}
	if _, err := roomFor(ctx, s, name, size, nil); err != nil {
		return Policy{}, err
	}
	version := Version{report, time.Now().UTC().Truncate(time.Millisecond), c.By}
	c.IfRev = cmp.Or(c.IfRev, p.Rev) // another leader may delete the policy meanwhile
	appendVersion := func(old *record) []Version { return append(old.Versions, old.asNewest(version)) }
	r, _, err := writeVersion(ctx, s, name, version, string(module), appendVersion, c)
	if err != nil {
		return Policy{}, err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.set(name, r)
	p.Rev = r.Rev
	p.Versions = r.Versions
	return p, nil
}

// Check runs the checks of an upload on a module, and stores nothing. It works without a leader. If the module is
// unusable, the error is a *Refusal.
func (h *Host) Check(ctx context.Context, module []byte) (Report, error) {
	p, report, err := h.build(ctx, module)
	if err == nil {
		p.close()
	}
	return report, err
}

// Revert goes back to an earlier version, named by at least the first 8 digits of its SHA-256. Errors: those of Put,
// ErrUnknown, ErrUnknownVersion.
func (h *Host) Revert(ctx context.Context, name, version string, c Change) (Policy, error) {
	module, err := h.Module(ctx, name, version)
	if err != nil {
		return Policy{}, err
	}
	p, _, err := h.Put(ctx, name, module, c)
	return p, err
}

// Module returns a version of a policy as it was uploaded. version is at least the first 8 digits of its SHA-256, or ""
// for the version in use.
func (h *Host) Module(ctx context.Context, name, version string) ([]byte, error) {
	s, err := h.leading()
	if err != nil {
		return nil, err
	}
	records, err := readAllRecords(ctx, s)
	if err != nil {
		return nil, err
	}
	r := records[name]
	if r == nil {
		return nil, unknown(name)
	}
	sum, err := r.find(version)
	if err != nil {
		return nil, err
	}
	return readModule(ctx, s, name, sum)
}

// roomFor refuses a module for which there is no room, and returns how many bytes of earlier versions may be kept
// beside it. They fill at most half of ModulesMax, so that there is room for other policies.
func roomFor(ctx context.Context, s Store, name string, size int, uses []use) (int, error) {
	records, err := readRecords(ctx, s)
	if err != nil {
		return 0, err
	}
	if records[name] == nil && builtins[name] != nil {
		return 0, errBuiltin(name)
	}
	if records[name] == nil && len(records) >= PoliciesMax {
		return 0, errorf(ErrTooMany, "there are %d policies, which is the maximum; delete one first", PoliciesMax)
	}
	for other, r := range records {
		for _, v := range r.Versions {
			if other != name || named(uses, v.SHA256) {
				size += v.Size
			}
		}
	}
	if size > ModulesMax {
		return 0, errorf(ErrTooMany,
			"the modules of all policies would have %d MiB, and %d are possible: delete a policy, or strip modules of debug information and upload them again",
			(size-1)>>20+1, ModulesMax>>20)
	}
	return ModulesMax/2 - size, nil
}

// writeVersion stores a module, and then the record that names it. previous is the version that was active before, or
// "" for a new policy.
func writeVersion(
	ctx context.Context, s Store, name string, v Version, module string, next func(*record) []Version, c Change,
) (r *record, previous string, err error) {
	var pieces []engine.Entry
	for at := 0; at < len(module); at += pieceMax {
		key := fmt.Sprintf("%s%s/%03d", modulePrefix, v.SHA256, len(pieces))
		pieces = append(pieces, engine.Entry{Key: key, Value: module[at:min(at+pieceMax, len(module))]})
	}
	for _, piece := range pieces {
		if err := s.Change(ctx, func(read func(string) string) ([]engine.Entry, error) {
			if read(piece.Key) == piece.Value {
				return nil, nil
			}
			return []engine.Entry{piece}, nil
		}); err != nil {
			return nil, "", err
		}
	}
	err = s.Change(ctx, func(read func(string) string) ([]engine.Entry, error) {
		if slices.ContainsFunc(pieces, func(p engine.Entry) bool { return read(p.Key) == "" }) {
			// Another leader may have removed the pieces, which no policy had yet.
			return nil, errors.New("the leader changed during the upload; retry")
		}
		old, err := decode(name, read(policyPrefix+name))
		if err != nil {
			return nil, err
		}
		r = old
		previous = ""
		if old != nil {
			previous = old.Versions[0].SHA256
		}
		if previous == v.SHA256 && (c.IfRev == 0 || c.IfRev <= old.Rev) { // this is the same upload, repeated
			return nil, nil
		}
		if err := c.check(old); err != nil {
			return nil, err
		}
		r = &record{Versions: next(old)}
		return replace(read, name, r)
	})
	return r, previous, err
}

// replace makes the entries that replace a record, with the next revision. nil deletes it.
func replace(read func(string) string, name string, r *record) ([]engine.Entry, error) {
	last, _ := strconv.ParseInt(read(revKey), 10, 64) // "": there was none
	entries := []engine.Entry{{Key: revKey, Value: strconv.FormatInt(last+1, 10)}, {Key: policyPrefix + name}}
	if r == nil {
		return entries, nil
	}
	r.Rev = last + 1
	value, err := json.Marshal(r)
	entries[1].Value = string(value)
	return entries, err
}

// decode returns nil where there is no record.
func decode(name, value string) (*record, error) {
	if value == "" {
		return nil, nil
	}
	r := &record{}
	if err := json.Unmarshal([]byte(value), r); err != nil || len(r.Versions) == 0 {
		return nil, fmt.Errorf("the record of policy %q is damaged; delete the policy and upload it again: %w",
			name, cmp.Or(err, errors.New("no versions")))
	}
	return r, nil
}

// Delete removes a policy that no semaphore is bound to. Errors: ErrUnknown, ErrInUse, rev_mismatch, and those of the
// engine.
func (h *Host) Delete(ctx context.Context, name string, c Change) error {
	s, err := h.leading()
	if err != nil {
		return err
	}
	h.changing.Lock()
	defer h.changing.Unlock()
	uses, err := readUses(ctx, s)
	if err != nil {
		return err
	}
	if users := uses[name]; len(users) > 0 {
		return errorf(ErrInUse, "%d semaphores or templates use the policy, %q for one: end these bindings first",
			len(users), users[0].Semaphore)
	}
	if err := s.Change(ctx, func(read func(string) string) ([]engine.Entry, error) {
		value := read(policyPrefix + name)
		if value == "" && builtins[name] != nil {
			return nil, errBuiltin(name)
		}
		if value == "" || name == "" {
			return nil, unknown(name)
		}
		if old, err := decode(name, value); err == nil { // a damaged record may go
			if err := c.check(old); err != nil {
				return nil, err
			}
		}
		return replace(read, name, nil)
	}); err != nil {
		return err
	}
	h.drop(name)
	h.tidy(ctx, s)
	return nil
}

// tidy removes modules that no policy has: those of dropped versions, and the pieces of unfinished uploads.
func (h *Host) tidy(ctx context.Context, s Store) {
	sums, err := dropUnused(ctx, s)
	if err == nil && h.compiler != nil {
		for _, b := range builtins {
			sums[b.record.Versions[0].SHA256] = true
		}
		err = h.compiler.keep(sums)
	}
	if err != nil {
		h.log.Warn("modules that no policy has were not all removed; the next change of a policy tries again",
			"error", err)
	}
}

// dropUnused removes modules that no policy has from the store, and returns the others.
func dropUnused(ctx context.Context, s Store) (used map[string]bool, err error) {
	policies, err := s.Read(ctx, policyPrefix)
	if err != nil {
		return nil, err
	}
	used = map[string]bool{}
	for key, value := range policies {
		if key == revKey {
			continue
		}
		r, err := decode(strings.TrimPrefix(key, policyPrefix), value)
		if err != nil {
			return nil, err // it is not known which modules it has
		}
		for _, v := range r.Versions {
			used[v.SHA256] = true
		}
	}
	pieces, err := s.Read(ctx, modulePrefix)
	if err != nil {
		return nil, err
	}
	var drop []engine.Entry
	for key := range pieces {
		if sum, _, _ := strings.Cut(strings.TrimPrefix(key, modulePrefix), "/"); !used[sum] {
			drop = append(drop, engine.Entry{Key: key})
		}
	}
	if len(drop) == 0 {
		return used, nil
	}
	return used, s.Change(ctx, func(read func(string) string) ([]engine.Entry, error) {
		if read(revKey) != policies[revKey] {
			return nil, nil // another replica has led in the meantime, so what was read may be outdated
		}
		return drop, nil
	})
}

// readStored reads a module from its pieces.
func readStored(ctx context.Context, s Store, sum string) ([]byte, error) {
	pieces, err := s.Read(ctx, modulePrefix+sum+"/")
	if err != nil {
		return nil, err
	}
	var module []byte
	for _, key := range slices.Sorted(maps.Keys(pieces)) {
		module = append(module, pieces[key]...)
	}
	if got := sha256.Sum256(module); hex.EncodeToString(got[:]) != sum {
		return nil, fmt.Errorf("the stored module %.12s… is damaged: upload it again", sum)
	}
	return module, nil
}

// readRecords returns the policies by name, without damaged ones.
func readRecords(ctx context.Context, s Store) (map[string]*record, error) {
	values, err := s.Read(ctx, policyPrefix)
	if err != nil {
		return nil, err
	}
	records := map[string]*record{}
	for key, value := range values {
		name := strings.TrimPrefix(key, policyPrefix)
		if r, err := decode(name, value); name != "" && err == nil {
			records[name] = r
		}
	}
	return records, nil
}

// List returns the uploaded policies, by name.
func (h *Host) List(ctx context.Context) ([]Policy, error) {
	all, err := h.ListAll(ctx)
	return slices.DeleteFunc(all, func(p Policy) bool { return p.Builtin != nil }), err
}

// ListAll is List with the built-in policies.
func (h *Host) ListAll(ctx context.Context) ([]Policy, error) {
	s, err := h.leading()
	if err != nil {
		return nil, err
	}
	records, err := readAllRecords(ctx, s)
	if err != nil {
		return nil, err
	}
	uses, err := readUses(ctx, s)
	if err != nil {
		return nil, err
	}
	list := []Policy{}
	for _, name := range slices.Sorted(maps.Keys(records)) {
		list = append(list, h.describe(name, records[name], uses[name]))
	}
	return list, nil
}

// Get returns a policy, or ErrUnknown.
func (h *Host) Get(ctx context.Context, name string) (Policy, error) {
	list, err := h.ListAll(ctx)
	if err != nil {
		return Policy{}, err
	}
	byName := func(p Policy, name string) int { return cmp.Compare(p.Name, name) }
	if at, found := slices.BinarySearchFunc(list, name, byName); found {
		return list[at], nil
	}
	return Policy{}, unknown(name)
}

func unknown(name string) error {
	return errorf(ErrUnknown, "there is no policy %q; `permitd policy ls --all` lists them", name)
}
