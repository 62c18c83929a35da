package client_test

import (
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

var (
	sizeStep    = client.Binding{Name: "builtin:size", Config: "bytes 1000"}
	weightsStep = client.Binding{Name: "builtin:weights", Config: "attribute tier\n* 2", Timeout: "400ms"}
)

func TestAYAMLLibraryKeepsABindingAndAChain(t *testing.T) {
	t.Parallel()
	for _, want := range []*client.Binding{&sizeStep, client.Chain(sizeStep, weightsStep)} {
		text, err := yaml.Marshal(client.Definition{Policy: want})
		testenv.NoError(t, err)

		var got client.Definition
		testenv.NoError(t, yaml.Unmarshal(text, &got))

		if *got.Policy != *want {
			t.Errorf("%s: got %+v, want %+v", text, got.Policy, want)
		}
	}
}
