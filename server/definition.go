package server

import (
	"errors"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/params"
)

// NormalizeDefinition returns the JSON with which a server would answer a PUT of a definition: with all defaults, and
// with each value in one spelling. Two definitions mean the same if their results are equal. It needs no server, so it
// does not check the policies that the definition names. If the definition is invalid, the error is an *engine.Error
// that names the field.
func NormalizeDefinition(text []byte) ([]byte, error) {
	var given api.Definition
	err := params.Unmarshal(text, &given)
	if err != nil {
		return nil, asInvalid(err)
	}
	d, err := given.Convert()
	if err != nil {
		return nil, asInvalid(err)
	}
	if err := d.Validate(); err != nil {
		return nil, err
	}
	return api.Encode(api.DefinitionOf(new(d.WithDefaults()))), nil
}

// asInvalid turns an error in the parameters of a request into a type that other packages know.
func asInvalid(err error) error {
	invalid := &engine.Error{Kind: "invalid", Detail: err.Error()}
	if e, ok := errors.AsType[*params.Error](err); ok {
		invalid.Field = e.Field
	} else if e, ok := errors.AsType[*engine.Error](err); ok {
		invalid.Field = e.Field
	} else if p, ok := errors.AsType[*api.Problem](err); ok {
		invalid.Field = p.Field
		invalid.Detail = p.Detail
	}
	return invalid
}
