package policies

import (
	"context"
	"crypto/sha256"
	"embed"
	"fmt"
	"maps"
	"slices"
)

//go:embed guests/c/weights.wasm guests/c/hours.wasm guests/c/shares.wasm guests/c/size.wasm
var builtinFiles embed.FS

// Builtin describes a policy that comes with permitd.
type Builtin struct {
	// What the policy does, in one line.
	Summary string `json:"summary"`
	// An example of the policy's configuration.
	Config string `json:"config"`
	// The attributes of a request with which you can try the example.
	Attributes map[string]string `json:"attributes,omitempty"`
}

// builtin is a policy whose module is embedded in permitd instead of being stored. It runs like an uploaded policy.
type builtin struct {
	Builtin
	module []byte
	record *record
}

var builtins = map[string]*builtin{
	"builtin:weights": newBuiltin("weights", Builtin{
		Summary:    "Multiplies a request's permits by a factor for each value of an attribute. 0 denies.",
		Config:     "attribute tier\ngold 1\nsilver 2\n* 4",
		Attributes: map[string]string{"tier": "silver"},
	}),
	"builtin:size": newBuiltin("size", Builtin{
		Summary: "Weighs a request by an attribute divided by a number. " +
			"With a budget's name as a third word, sets its cost instead.",
		Config:     "bytes 1000",
		Attributes: map[string]string{"bytes": "2500"},
	}),
	"builtin:hours": newBuiltin("hours", Builtin{
		Summary: "Denies requests outside office hours, or makes them weigh more.",
		Config:  "zone Europe/Paris\nopen Mon-Fri 08:00-18:00\noutside times 3",
	}),
	"builtin:shares": newBuiltin("shares", Builtin{
		Summary:    "Denies or delays a request for more than its tenant's percentage of the free permits.",
		Config:     "attribute tenant\nacme 50%\n* 5%\nover priority -20",
		Attributes: map[string]string{"tenant": "other"},
	}),
}

func newBuiltin(file string, about Builtin) *builtin {
	module, err := builtinFiles.ReadFile("guests/c/" + file + ".wasm")
	if err != nil {
		panic(err)
	}
	report := Report{SHA256: fmt.Sprintf("%x", sha256.Sum256(module)), ABI: abiVersion, Size: len(module)}
	r := &record{Versions: []Version{{Report: report}}, builtin: &about}
	return &builtin{Builtin: about, module: module, record: r}
}

// BuiltinNames returns the sorted names of the policies that come with permitd.
func BuiltinNames() []string { return slices.Sorted(maps.Keys(builtins)) }

// BuiltinModule returns the module of a policy such as builtin:weights, or nil if there is none of that name.
func BuiltinModule(name string) []byte {
	if b := builtins[name]; b != nil {
		return slices.Clone(b.module)
	}
	return nil
}

// builtinNamed returns name if that is a built-in policy whose module has the SHA-256 sum, and otherwise "".
func builtinNamed(name, sum string) string {
	if b := builtins[name]; b != nil && b.record.has(sum) {
		return name
	}
	return ""
}

// readAllRecords returns the stored and the built-in policies, by name. A stored policy hides a built-in one of the
// same name, which can happen if it was uploaded before permitd had that built-in policy.
func readAllRecords(ctx context.Context, s Store) (map[string]*record, error) {
	records, err := readRecords(ctx, s)
	if err != nil {
		return nil, err
	}
	for name, b := range builtins {
		if records[name] == nil {
			records[name] = b.record
		}
	}
	return records, nil
}

// readModule returns the module whose SHA-256 is sum, of the built-in or stored policy with the given name.
func readModule(ctx context.Context, s Store, name, sum string) ([]byte, error) {
	if b := builtins[name]; b != nil && b.record.has(sum) {
		return BuiltinModule(name), nil
	}
	return readStored(ctx, s, sum)
}

func errBuiltin(name string) error {
	return invalid("name", "%s is built in and cannot be replaced or deleted", name)
}
