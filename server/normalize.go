package server

import (
	"errors"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/params"
)

// NormalizeDefinition returns the JSON with which a server would answer a PUT of a definition: with all defaults, and with each value
// in one spelling. Two definitions mean the same if their results are equal. It needs no server, so it does not check the policies that
// the definition names. If the definition is invalid, the error is an *engine.Error that names the field.
func NormalizeDefinition(text []byte) ([]byte, error) {
	var given definition
	err := params.Unmarshal(text, &given)
	if err != nil {
		return nil, asInvalid(err)
	}
	d, err := given.convert()
	if err != nil {
		return nil, asInvalid(err)
	}
	if err := d.Validate(); err != nil {
		return nil, err
	}
	return encode(definitionOf(new(d.WithDefaults()))), nil
}

// asInvalid turns an error in the parameters of a request into a type that other packages know.
func asInvalid(err error) error {
	invalid := &engine.Error{Kind: "invalid", Detail: err.Error()}
	if e, ok := errors.AsType[*params.Error](err); ok {
		invalid.Field = e.Field
	} else if e, ok := errors.AsType[*engine.Error](err); ok {
		invalid.Field = e.Field
	}
	return invalid
}

// convert turns the definition of a request into the engine's. It drops a shadow that would answer as the policy does.
func (d *definition) convert() (engine.Definition, error) {
	if err := d.applyDeprecated(); err != nil {
		return engine.Definition{}, err
	}
	want := d.engine()
	policy, shadow := want.Policy, want.Shadow
	if policy.Name == shadow.Name && policy.Version == shadow.Version && policy.Config == shadow.Config {
		want.Shadow = engine.Binding{}
	}
	return want, nil
}
