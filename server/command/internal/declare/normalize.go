package declare

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/http"
	"reflect"
	"strings"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/diff"
	"github.com/permitd/permitd/server/internal/params"
)

// normalize returns a definition as the server would answer with it, or the *client.Problem with which it would refuse.
// It runs the server's own code, or else 60s and 1m would differ.
func normalize(d client.Definition) (normal client.Definition, err error) {
	text, err := json.Marshal(d)
	if err != nil {
		return normal, err
	}
	text, err = server.NormalizeDefinition(text)
	if err != nil {
		return normal, asProblem(err)
	}
	err = json.Unmarshal(text, &normal)
	return normal, err
}

// toEngine is normalize with the result in the type that the leader stores.
func toEngine(d client.Definition) (engine.Definition, error) {
	d, err := normalize(d)
	text, _ := json.Marshal(d) // A definition has only strings and numbers, so this cannot fail.
	var normal api.Definition
	if err := cmp.Or(err, params.Unmarshal(text, &normal)); err != nil {
		return engine.Definition{}, err
	}
	return normal.Convert()
}

// asProblem turns an error of the rules into the server's answer.
func asProblem(err error) error {
	if e, ok := errors.AsType[*engine.Error](err); ok {
		return &client.Problem{
			Status: http.StatusUnprocessableEntity,
			Kind:   client.KindInvalidDefinition,
			Field:  e.Field,
			Detail: e.Detail,
		}
	}
	return err
}

// canonical is normalize for comparisons, so that 60s and 1m are no change. An invalid definition stays as it is: the
// checks report it.
func canonical(d client.Definition) client.Definition {
	if normal, err := normalize(d); err == nil {
		return normal
	}
	return d
}

// withCanonicalList spells a list of policies as the server stores it, which is the only form that package lint reads.
func withCanonicalList(d client.Definition) client.Definition {
	if len(d.Policy.Steps()) > 1 {
		d.Policy = canonical(client.Definition{Limit: 1, Policy: d.Policy}).Policy
	}
	return d
}

// sameBinding reports whether two bindings differ at most in their spelling. Either may be nil.
func sameBinding(a, b *client.Binding) bool {
	withA := canonical(client.Definition{Limit: 1, Policy: a})
	withB := canonical(client.Definition{Limit: 1, Policy: b})
	return len(diff.Changes(withA, withB)) == 0
}

// defaults has the default of each field, and no limit.
func defaults() client.Definition {
	d := canonical(client.Definition{Limit: 1})
	d.Limit = 0
	return d
}

// describeSettings lists the values of a definition that are no defaults.
func describeSettings(d client.Definition) string {
	return strings.Join(diff.Settings(defaults(), canonical(d)), ", ")
}

// withoutDefaults clears the fields that have their defaults, so that an exported file stays readable.
func withoutDefaults(d client.Definition) client.Definition {
	fields := reflect.ValueOf(&d).Elem()
	usual := reflect.ValueOf(defaults())
	for i := range fields.NumField() {
		if fields.Field(i).Equal(usual.Field(i)) {
			fields.Field(i).SetZero()
		}
	}
	short := d
	short.Limit = 0
	if canonical(short).Limit == d.Limit { // Slots and budgets imply a limit.
		return short
	}
	return d
}
