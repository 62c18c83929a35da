package client_test

import (
	"slices"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
)

var (
	sizeStep    = client.Binding{Name: "builtin:size", Config: "bytes 1000"}
	weightsStep = client.Binding{Name: "builtin:weights", Config: "attribute tier\n* 2", Timeout: "400ms"}
)

func TestBindChangesOnlyItsStepOfAChain(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	_, err := c.Put(t.Context(), "db", client.Definition{Limit: 9, Policy: client.Chain(sizeStep, weightsStep)}, 0)
	testenv.NoError(t, err)

	s, err := c.Bind(t.Context(), "db", &client.Binding{Name: "builtin:size", Isolation: "fresh"})

	testenv.NoError(t, err)
	want := []client.Binding{sizeStep, weightsStep}
	want[0].Isolation = "fresh"
	if got := s.Definition.Policy.Steps(); !slices.Equal(got, want) {
		t.Errorf("got the steps %+v, want %+v", got, want)
	}
}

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
