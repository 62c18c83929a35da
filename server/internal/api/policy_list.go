package api

import (
	"cmp"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"slices"
	"strings"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/params"
)

// A request may give the field policy as a list, whose items are called steps. The server stores and answers a list as
// one binding, a chain, which only policies.Steps reads. This file makes a chain from a request, and patches one step.

// These are the values of the field step.
const (
	stepFirst  = "first"
	stepLast   = "last"
	stepSame   = "same"
	stepRemove = "remove"
)

// UnmarshalJSONFrom also accepts a list of bindings, which becomes a chain.
func (b *Binding) UnmarshalJSONFrom(in *jsontext.Decoder) error {
	if in.PeekKind() == '[' {
		list, err := in.ReadValue() // Definition.normalizeChain checks the list.
		*b = Binding{Name: policies.ChainName, Config: string(list)}
		return err
	}
	type fields Binding
	return json.UnmarshalDecode(in, (*fields)(b))
}

// stepList is the list of a request.
type stepList []engine.Binding

// UnmarshalJSONFrom fails as soon as the list is too long, so that a large body takes no memory.
func (l *stepList) UnmarshalJSONFrom(in *jsontext.Decoder) error {
	_, err := in.ReadToken()
	for err == nil && in.PeekKind() != ']' {
		var step Binding
		err = json.UnmarshalDecode(in, &step)
		switch {
		case len(*l) == policies.StepsMax:
			return params.ValueError(fmt.Sprintf("a list of at most %d policies", policies.StepsMax))
		case step.Step != "":
			return params.ValueError("a list whose items have no field step")
		}
		*l = append(*l, step.toEngine())
	}
	if err == nil {
		_, err = in.ReadToken()
	}
	return err
}

// setSteps gives d a list of policies, which may have only one.
func (d *Definition) setSteps(steps []engine.Binding) error {
	chain, err := policies.Chain(steps...)
	d.Policy = bindingOf(&chain)
	return InvalidDefinition(err)
}

// normalizeChain gives a chain one spelling, which a client that sends it as text may not have used.
func (d *Definition) normalizeChain() error {
	policy, shadow := d.Policy.toEngine(), d.Shadow.toEngine()
	switch {
	case shadow.IsChain() || d.Shadow != nil && d.Shadow.Step != "":
		return BadRequest("shadow", "a shadow is one policy: it stands in for the step of its name, or else runs last")
	case d.Policy != nil && d.Policy.Step != "":
		return BadRequest("policy.step", "policy.step is only for a PATCH")
	case !policy.IsChain():
		return nil
	case policy != engine.Binding{Name: policy.Name, Config: policy.Config}:
		return BadRequest("policy", "a list has no settings of its own: give them to one of its policies")
	}
	var given struct {
		Policy stepList `json:"policy"`
	}
	// The list is decoded as a field, so that an error names it.
	if err := params.Unmarshal([]byte(`{"policy":`+policy.Config+`}`), &given); err != nil {
		return err
	}
	return d.setSteps(given.Policy)
}

// isEnforced reports whether a shadow has the name, version and configuration of the policy that it stands in for.
func isEnforced(shadow, policy engine.Binding) bool {
	steps, _ := policies.Steps(policy)
	if at := slices.IndexFunc(steps, func(step engine.Binding) bool { return step.Name == shadow.Name }); at >= 0 {
		policy = steps[at]
	}
	return policy.Name == shadow.Name && policy.Version == shadow.Version && policy.Config == shadow.Config
}

// unmarshalPatch decodes a patch into d. If d has a list, a patch that names one policy needs the field step.
// Without it, the patch could also mean to replace the whole list.
func (d *Definition) unmarshalPatch(patch []byte) error {
	before := d.Policy.toEngine()
	var given struct {
		Policy *Binding `json:"policy"`
	}
	// The lenient decoder skips the other fields, and the strict one reports any error later.
	if json.Unmarshal(patch, &given, jsontext.AllowDuplicateNames(true)) != nil || given.Policy == nil {
		d.unbinds = params.Names(patch, "policy") && !before.IsChain()
		return params.Unmarshal(patch, d)
	}
	p := given.Policy
	whole := p.toEngine()
	switch {
	case p.Step != "":
		return d.patchStep(patch, p)
	case whole.IsChain():
		d.Policy = nil // A whole list keeps no setting of a single policy.
	case before.IsChain():
		return BadRequest("policy.step", "there are several policies (%s): send the whole list, or the name of one "+
			"with policy.step, as `permitd policy bind` does", policyNames(before))
	}
	return params.Unmarshal(patch, d)
}

// patchStep is unmarshalPatch for a patch whose field policy, given, has the field step.
func (d *Definition) patchStep(patch []byte, given *Binding) error {
	before := d.Policy.toEngine()
	steps, err := policies.Steps(before)
	if err != nil {
		return InvalidDefinition(err)
	}
	isNamed := func(step engine.Binding) bool { return step.Name == given.Name }
	at := slices.IndexFunc(steps, isNamed)
	adds := given.Step == stepFirst || given.Step == stepLast
	switch {
	case !adds && given.Step != stepSame && given.Step != stepRemove:
		return BadRequest("policy.step", "policy.step must be first, last, same or remove")
	case given.Name == "":
		return BadRequest("policy.name", "policy.step needs policy.name")
	case at < 0 && given.Step == stepRemove:
		return BadRequest("policy.name", "%.200s is not among the policies (%s)", given.Name, policyNames(before))
	case at < 0 && given.Step == stepSame:
		return BadRequest("policy.name", "%.200s is not among the policies (%s): add it with "+
			"`permitd policy bind NAME POLICY --add`, which is policy.step last, or import a whole new list",
			given.Name, policyNames(before))
	case at >= 0 && slices.ContainsFunc(steps[at+1:], isNamed):
		return BadRequest("policy.name", "the list has %s more than once: send the whole list, or import it", given.Name)
	}

	d.Policy = nil
	if at >= 0 {
		d.Policy = bindingOf(&steps[at])
	}
	if err := params.Unmarshal(patch, d); err != nil {
		return err
	}
	step := d.Policy.toEngine()
	switch {
	case adds && at >= 0 && step != steps[at]: // Adding the same step again is harmless, so a script can be repeated.
		return BadRequest("policy.name", "%s is bound already, with other settings: change them with "+
			"`permitd policy bind NAME POLICY`, which is policy.step same, or import a list that has it twice", step.Name)
	case given.Step == stepRemove:
		steps = slices.Delete(steps, at, at+1)
		d.unbinds = true
	case given.Step == stepFirst:
		steps = slices.Insert(slices.DeleteFunc(steps, isNamed), 0, step)
	case at < 0:
		steps = append(steps, step)
	default:
		steps[at] = step
	}
	if len(steps) == 0 {
		d.Policy = nil
		return nil
	}
	return d.setSteps(steps)
}

// AskedToUnbind reports whether d comes from a PATCH that removes the only policy, or one step by its name. Such a
// patch needs no warning about that policy.
func (d *Definition) AskedToUnbind() bool { return d.unbinds }

// policyNames lists the policies that a binding runs.
func policyNames(b engine.Binding) string {
	steps, _ := policies.Steps(b)
	var names []string
	for _, step := range steps {
		names = append(names, step.Name)
	}
	return cmp.Or(strings.Join(names, ", "), "none")
}
