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

// This file uploads, lists and deletes policies. They are kept in the engine's replicated state, so that every leader
// has them. A module is written in pieces first, and the policy's record, which lists its versions, last. So an upload
// that breaks off leaves only unused pieces, which a later upload or delete removes.
//
// A sum is the SHA-256 of a module, which names that version. A binding, or use, gives a semaphore or a template its
// policy, and may pin a version.

// Store is what a Host needs of the leader's engine: an *engine.Engine.
//
// The key "policy/NAME" has a record as JSON, and "module/SHA256/NNN" has a piece of a module. The key "policy/" has
// the latest revision, a counter that grows with each change of any policy.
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
	// hashDigitsMin is the fewest digits of a SHA-256 that name a version.
	hashDigitsMin = 8
)

// record is a policy as the store has it.
type record struct {
	Rev int64 `json:"rev"`
	// Versions has the active version first.
	Versions []Version `json:"versions"`
	// Fallbacks has the sums of the versions that were active before, the latest first, without those that a rollback
	// has left behind. It is empty if a release that does not know it has written the record.
	Fallbacks []string `json:"fallbacks,omitempty"`
	// RolledBack has the sums of the versions from which the policy or a single binding was rolled back since their
	// last activation.
	RolledBack []string `json:"rolled_back,omitempty"`

	// builtin is nil if the policy is stored.
	builtin *Builtin
}

// find returns the SHA-256 of a version, given its first digits. The version "" is the active one.
func (r *record) find(version string) (string, error) {
	if version == "" {
		return r.Versions[0].SHA256, nil
	}
	found := ""
	for _, v := range r.Versions {
		if len(version) >= hashDigitsMin && strings.HasPrefix(v.SHA256, version) {
			if found != "" {
				return "", errorf(ErrUnknownVersion, "several versions begin with %s: give more digits", version)
			}
			found = v.SHA256
		}
	}
	if found == "" {
		return "", errorf(ErrUnknownVersion,
			"the policy has no version %.64q. It keeps the last %d at most; name one by at least %d digits of its SHA-256",
			version, VersionsKept, hashDigitsMin)
	}
	return found, nil
}

// withUploadTime returns v with the upload time that is to be stored. A version that is stored already keeps its time
// and its user. A new version is dated after all others, even if an earlier leader's clock was ahead, because only
// these times distinguish a rollback from an upgrade.
func (r *record) withUploadTime(v Version) Version {
	for _, old := range r.Versions {
		if old.SHA256 == v.SHA256 {
			return Version{Report: v.Report, At: old.At, By: old.By}
		}
		if !v.At.After(old.At) {
			v.At = old.At.Add(time.Millisecond)
		}
	}
	return v
}

// revision returns 0 for a nil record.
func (r *record) revision() int64 {
	if r == nil {
		return 0
	}
	return r.Rev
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

// check tests the preconditions IfRev and IfAbsent against r, which is nil if the policy does not exist.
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
// nothing. Policy.Warnings names the versions, also of other policies, that were deleted for lack of room.
//
// The error is a *Refusal for an unusable module, semaphore.ErrInvalid for a bad name, semaphore.ErrRevMismatch,
// ErrTooMany, ErrBusy, or an error of the engine.
func (h *Host) Put(ctx context.Context, name string, module []byte, c Change) (_ Policy, created bool, err error) {
	return h.put(ctx, name, module, c, false /* mustBeStored */)
}

// put is Put. With mustBeStored, it fails unless the policy still has that module as a version.
func (h *Host) put(ctx context.Context, name string, module []byte, c Change, mustBeStored bool) (Policy, bool, error) {
	if err := semaphore.ValidText("name", name, 1, semaphore.NameMax); err != nil {
		return Policy{}, false, err
	}
	s, err := h.leaderStore()
	if err != nil {
		return Policy{}, false, err
	}
	program, report, err := h.build(ctx, module)
	if err != nil {
		return Policy{}, false, err
	}
	h.uploadMu.Lock()
	defer h.uploadMu.Unlock()
	report.Warnings = append(report.Warnings, program.warnIfSlow(strictestBinding(ctx, s, name), trialRequests())...)
	run := newRunner(report.SHA256, program, h.slots, h.background)
	tried := h.warm(ctx, s, name, run)
	h.changeMu.Lock()
	defer h.changeMu.Unlock()
	version := Version{Report: report, At: time.Now().UTC().Truncate(time.Millisecond), By: c.By}
	plan, err := admit(ctx, s, name, run, version, tried)
	if err == nil && mustBeStored {
		_, err = findVersion(ctx, s, name, report.SHA256)
	}
	var records map[string]*record
	if err == nil {
		records, err = writeVersion(ctx, s, name, report.SHA256, string(module), plan, c)
	}
	if err != nil {
		run.release()
		return Policy{}, false, err
	}
	h.install(name, records[name], run, plan.uses[name])
	h.finishUpload(ctx, s, records, plan)
	p := h.describe(name, records[name], plan.uses[name])
	p.Warnings = plan.warnings
	p.Versions[0].Warnings = report.Warnings // An earlier release may have stored the same module with fewer checks.
	if old := plan.before[name]; old != nil {
		// Only the write knows this. A client's read before it could be overtaken, and would need the scope read.
		p.PreviousSHA256 = old.Versions[0].SHA256
	}
	created := p.PreviousSHA256 == ""
	return p, created, nil
}

// admit checks that a version which is to become active has room, and that its module accepts the configurations of the
// semaphores that will use it. tried has the results for the configurations that need no second try.
func admit(
	ctx context.Context, s Store, name string, run *runner, v Version, tried map[string]error,
) (*uploadPlan, error) {
	const activate = true
	plan, err := readAndPlan(ctx, s, name, v, activate)
	if err != nil {
		return nil, err
	}
	return plan, tryConfigs(run, plan.uses[name], tried)
}

// readAndPlan is planUpload for the policies and bindings that the store has.
func readAndPlan(ctx context.Context, s Store, name string, v Version, activate bool) (*uploadPlan, error) {
	uses, err := readUses(ctx, s)
	if err != nil {
		return nil, err
	}
	records, err := readRecords(ctx, s)
	if err != nil {
		return nil, err
	}
	return planUpload(records, uses, name, v, activate)
}

// finishUpload gives the host the records that an upload has written, and unloads and removes the deleted versions.
func (h *Host) finishUpload(ctx context.Context, s Store, records map[string]*record, plan *uploadPlan) {
	var ended []*runner
	h.mu.Lock()
	for name, r := range records {
		p := h.setRecord(name, r)
		ended = append(ended, p.removeVersions(r.has)...)
	}
	h.mu.Unlock()
	releaseAll(ended)
	for _, warning := range plan.warnings {
		h.log.Warn("an upload deleted a version of a policy for lack of room", "detail", warning)
	}
	h.removeUnusedModules(ctx, s)
}

// CheckPut is a dry run of Put, with the same errors.
func (h *Host) CheckPut(ctx context.Context, name string, module []byte) (Report, error) {
	s, err := h.leaderStore()
	if err := cmp.Or(semaphore.ValidText("name", name, 1, semaphore.NameMax), err); err != nil {
		return Report{}, err
	}
	program, report, err := h.build(ctx, module)
	if err != nil {
		return report, err
	}
	h.uploadMu.Lock()
	defer h.uploadMu.Unlock()
	report.Warnings = append(report.Warnings, program.warnIfSlow(strictestBinding(ctx, s, name), trialRequests())...)
	run := newRunner(report.SHA256, program, h.slots, h.background)
	defer run.release()
	_, err = admit(ctx, s, name, run, Version{Report: report}, map[string]error{})
	return report, err
}

// AddVersion stores a module as an inactive version of an existing policy, so that bindings can pin it. The next Put
// may delete that version if no binding pins it by then. The error is ErrUnknown, or one that Put can return.
//
// Such a version can run as a shadow before it decides. An import also adds its pinned versions in this way. If it
// activated them, each would decide for all other semaphores for a moment, and the sixth would delete the first.
func (h *Host) AddVersion(ctx context.Context, name string, module []byte, c Change) (Policy, error) {
	s, err := h.leaderStore()
	if err != nil {
		return Policy{}, err
	}
	program, report, err := h.build(ctx, module)
	if err != nil {
		return Policy{}, err
	}
	report.Warnings = append(report.Warnings, program.warnIfSlow(strictestBinding(ctx, s, name), trialRequests())...)
	program.close()
	h.changeMu.Lock()
	defer h.changeMu.Unlock()
	p, err := h.Get(ctx, name)
	if err != nil || slices.ContainsFunc(p.Versions, func(v Version) bool { return v.SHA256 == report.SHA256 }) {
		return p, err
	}
	version := Version{Report: report, At: time.Now().UTC().Truncate(time.Millisecond), By: c.By}
	const activate = false
	plan, err := readAndPlan(ctx, s, name, version, activate)
	if err != nil {
		return Policy{}, err
	}
	c.IfRev = cmp.Or(c.IfRev, p.Rev) // The write must fail if another leader has deleted the policy meanwhile.
	records, err := writeVersion(ctx, s, name, report.SHA256, string(module), plan, c)
	if err != nil {
		return Policy{}, err
	}
	h.finishUpload(ctx, s, records, plan)
	p.Rev = records[name].Rev
	p.RollbackSHA256 = records[name].rollbackSum()
	p.RolledBack = records[name].RolledBack
	p.Versions = withoutOutdatedWarnings(records[name].Versions, plan.uses[name])
	p.Warnings = plan.warnings
	return p, nil
}

// Check runs the checks of an upload on a module, and stores nothing. It works without a leader. If the module is
// unusable, the error is a *Refusal.
func (h *Host) Check(ctx context.Context, module []byte) (Report, error) {
	p, report, err := h.build(ctx, module)
	if err == nil {
		report.Warnings = append(report.Warnings, p.warnIfSlow(engine.Binding{}, trialRequests())...)
		p.close()
	}
	return report, err
}

// Revert activates a stored version, named by at least the first 8 digits of its SHA-256. Going back deletes no
// version. Going forward, to a version that was uploaded after the active one, may delete old versions as an upload
// does. The error is ErrUnknown, ErrUnknownVersion, or one that Put can return.
func (h *Host) Revert(ctx context.Context, name, version string, c Change) (Policy, error) {
	module, err := h.Module(ctx, name, version)
	if err != nil {
		return Policy{}, err
	}
	p, _, err := h.put(ctx, name, module, c, true /* mustBeStored */)
	return p, err
}

// Module returns a version of a policy as it was uploaded. version is at least the first 8 digits of its SHA-256, or ""
// for the version in use.
func (h *Host) Module(ctx context.Context, name, version string) ([]byte, error) {
	s, err := h.leaderStore()
	if err != nil {
		return nil, err
	}
	sum, err := findVersion(ctx, s, name, version)
	if err != nil {
		return nil, err
	}
	module, err := readModule(ctx, s, name, sum)
	if err != nil { // The module also seems damaged if its version has just been deleted.
		_, deleted := findVersion(ctx, s, name, sum)
		return nil, cmp.Or(deleted, err)
	}
	return module, nil
}

// findVersion is record.find for the policy that the store has now.
func findVersion(ctx context.Context, s Store, name, version string) (sum string, _ error) {
	records, err := readAllRecords(ctx, s)
	if records[name] == nil {
		return "", cmp.Or(err, errUnknownPolicy(name))
	}
	return records[name].find(version)
}

// errLeaderChanged means that another leader has changed the policies since this one read them.
var errLeaderChanged = errors.New("the leader changed during the upload; retry")

// writeVersion stores a module whose SHA-256 is sum, and then all records of the plan in one change. It returns these
// records, by name.
func writeVersion(
	ctx context.Context, s Store, name, sum, module string, plan *uploadPlan, c Change,
) (records map[string]*record, err error) {
	var pieces []engine.Entry
	for at := 0; at < len(module); at += pieceMax {
		key := fmt.Sprintf("%s%s/%03d", modulePrefix, sum, len(pieces))
		pieces = append(pieces, engine.Entry{Key: key, Value: module[at:min(at+pieceMax, len(module))]})
	}
	for _, piece := range pieces {
		if err := s.Change(ctx, func(read func(string) string) ([]engine.Entry, error) {
			if read(piece.Key) == piece.Value {
				return nil, nil
			}
			return []engine.Entry{piece}, nil
		}); err != nil {
			return nil, err
		}
	}
	// A cancelled change may still be applied. The store would then have a version that the host does not run.
	err = s.Change(context.WithoutCancel(ctx), func(read func(string) string) ([]engine.Entry, error) {
		if slices.ContainsFunc(pieces, func(p engine.Entry) bool { return read(p.Key) == "" }) {
			// Another leader may have removed the pieces as unused, because no record names them yet.
			return nil, errLeaderChanged
		}
		old, err := decodeRecord(name, read(policyPrefix+name))
		if err != nil {
			return nil, err
		}
		// Uploading the active version again succeeds even with an outdated IfRev, so that a client can retry.
		isRepeated := old != nil && old.Versions[0].SHA256 == sum && c.IfRev <= old.Rev
		if isRepeated {
			records = map[string]*record{name: old}
			return nil, checkUnchanged(read, plan)
		}
		if err := cmp.Or(c.check(old), checkUnchanged(read, plan)); err != nil {
			return nil, err
		}
		records = map[string]*record{}
		for name, versions := range plan.after {
			records[name] = plan.before[name].withVersions(versions)
		}
		return replaceRecords(read, records)
	})
	return records, err
}

// checkUnchanged returns errLeaderChanged if a policy that the plan changes is no longer as it was read.
func checkUnchanged(read func(string) string, plan *uploadPlan) error {
	for name := range plan.after {
		current, err := decodeRecord(name, read(policyPrefix+name))
		if err != nil || current.revision() != plan.before[name].revision() {
			return errLeaderChanged
		}
	}
	return nil
}

// replaceRecords returns the store's entries for writing records, and sets each record's Rev to the next revision. A
// nil record deletes its policy.
func replaceRecords(read func(string) string, records map[string]*record) ([]engine.Entry, error) {
	last, _ := strconv.ParseInt(read(revKey), 10, 64) // Before the first change, the key is missing and last is 0.
	entries := []engine.Entry{{Key: revKey, Value: strconv.FormatInt(last+1, 10)}}
	for _, name := range slices.Sorted(maps.Keys(records)) {
		entry := engine.Entry{Key: policyPrefix + name}
		if r := records[name]; r != nil {
			r.Rev = last + 1
			value, err := json.Marshal(r)
			if err != nil {
				return nil, err
			}
			entry.Value = string(value)
		}
		entries = append(entries, entry)
	}
	return entries, nil
}

// decodeRecord returns nil where there is no record.
func decodeRecord(name, value string) (*record, error) {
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

// Delete removes a policy that has no bindings. The error is ErrUnknown, ErrInUse, semaphore.ErrRevMismatch,
// semaphore.ErrInvalid for a built-in policy, or an error of the engine.
func (h *Host) Delete(ctx context.Context, name string, c Change) error {
	s, err := h.leaderStore()
	if err != nil {
		return err
	}
	h.changeMu.Lock()
	defer h.changeMu.Unlock()
	uses, err := readUses(ctx, s)
	if err != nil {
		return err
	}
	if bindings := uses[name]; len(bindings) > 0 {
		return errorf(ErrInUse, "the policy is still bound to %q: remove all its bindings first (%d in all)",
			bindings[0].Semaphore, len(bindings))
	}
	if err := s.Change(ctx, func(read func(string) string) ([]engine.Entry, error) {
		value := read(policyPrefix + name)
		if value == "" && builtins[name] != nil {
			return nil, errBuiltin(name)
		}
		if value == "" || name == "" {
			return nil, errUnknownPolicy(name)
		}
		if old, err := decodeRecord(name, value); err == nil { // A damaged record is deleted unconditionally.
			if err := c.check(old); err != nil {
				return nil, err
			}
		}
		return replaceRecords(read, map[string]*record{name: nil})
	}); err != nil {
		return err
	}
	h.unload(name)
	h.removeUnusedModules(ctx, s)
	return nil
}

// removeUnusedModules removes the stored pieces and the compiled code of deleted versions and unfinished uploads.
func (h *Host) removeUnusedModules(ctx context.Context, s Store) {
	sums, err := dropUnused(ctx, s)
	if err == nil && h.compiler != nil {
		for _, b := range builtins {
			sums[b.record.Versions[0].SHA256] = true
		}
		err = h.compiler.removeAllExcept(sums)
	}
	if err != nil {
		h.log.Warn("modules that no policy has were not all removed; the next change of a policy tries again",
			"error", err)
	}
}

// dropUnused deletes the stored modules that no record names, and returns the sums of the modules that are still used.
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
		r, err := decodeRecord(strings.TrimPrefix(key, policyPrefix), value)
		if err != nil {
			return nil, err // The damaged record could name any module, so none may be deleted.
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
			return nil, nil // another server has led in the meantime, so what was read may be outdated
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
		if r, err := decodeRecord(name, value); name != "" && err == nil {
			records[name] = r
		}
	}
	return records, nil
}

// List returns the uploaded policies, sorted by name. It leaves out the built-in policies, because a program that
// copies or deletes every listed policy would fail on them.
func (h *Host) List(ctx context.Context) ([]Policy, error) {
	all, err := h.ListAll(ctx)
	return slices.DeleteFunc(all, func(p Policy) bool { return p.Builtin != nil }), err
}

// ListAll is List with the built-in policies.
func (h *Host) ListAll(ctx context.Context) ([]Policy, error) {
	s, err := h.leaderStore()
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
	return Policy{}, errUnknownPolicy(name)
}

func errUnknownPolicy(name string) error {
	if name == ChainName {
		return errorf(ErrUnknown, "%s stands for a list, so name one of its policies; see `permitd get NAME`", name)
	}
	if builtins["builtin:"+name] != nil {
		return errorf(ErrUnknown, "there is no policy %q; did you mean builtin:%s?", name, name)
	}
	return errorf(ErrUnknown, "there is no policy %q; `permitd policy ls --all` lists them", name)
}
