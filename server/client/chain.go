package client

import (
	"encoding/json"
	"strings"
)

// The server stores and answers a list of policies as one binding, a chain, whose Config has the list in JSON.

const chainName = "builtin:chain"

// Chain returns a Definition.Policy that asks up to 8 policies in order. Each gets the request as those before have
// left it, and the first refusal ends the list. A list of one is that binding itself.
func Chain(steps ...Binding) *Binding {
	if len(steps) == 1 && steps[0].Name != "" {
		return new(steps[0])
	}
	config, _ := json.Marshal(append([]Binding{}, steps...)) // A Binding has only strings, so this cannot fail.
	return &Binding{Name: chainName, Config: string(config)}
}

// Steps returns copies of the bindings that b runs, in order: those of a Chain, or else b itself. For nil it returns
// none. A list with settings of a later release is returned as one binding, so that a caller cannot lose them.
func (b *Binding) Steps() (steps []Binding) {
	if b == nil {
		return nil
	}
	if *b != (Binding{Name: chainName, Config: b.Config}) {
		return []Binding{*b}
	}
	in := json.NewDecoder(strings.NewReader(b.Config))
	in.DisallowUnknownFields()
	if in.Decode(&steps) != nil || len(steps) == 0 {
		return []Binding{*b}
	}
	return steps
}

// PolicyNames returns the names of the policies that b runs, in order. b may be nil.
func (b *Binding) PolicyNames() (names []string) {
	for _, step := range b.Steps() {
		names = append(names, step.Name)
	}
	return names
}

// plainBinding is a Binding without its methods for YAML.
type plainBinding Binding

// MarshalYAML writes a Chain as a list. The usual YAML libraries call it.
func (b Binding) MarshalYAML() (any, error) {
	if steps := b.Steps(); len(steps) > 1 {
		return steps, nil
	}
	return plainBinding(b), nil
}

// UnmarshalYAML reads a list as a Chain. The usual YAML libraries call it.
func (b *Binding) UnmarshalYAML(unmarshal func(into any) error) error {
	var steps []Binding
	if unmarshal(&steps) != nil {
		return unmarshal((*plainBinding)(b))
	}
	*b = *Chain(steps...)
	return nil
}
