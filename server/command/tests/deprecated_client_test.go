package tests

//lint:file-ignore SA1019 this tests the deprecated names

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/server/client"
)

// Programs may still use the Go client's deprecated calls for policies. Bind knows only one binding, whose mode says
// whether it is the enforced policy or the shadow, and it keeps the fields that a call leaves out.
func TestPoliciesAreBoundAndTriedAsInRelease5a33b60(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	url := serve(t, "--listen", "127.0.0.1:0", "--data", inMemory)
	mustRun(t, "create", "db", "9", "--url", url)
	mustRun(t, "policy", "put", "gold", "../../../policies/guests/c/gold.wasm", "--url", url)
	c, err := client.New(client.Config{URL: url})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if p, err := c.Policy(ctx, "gold"); err != nil || p.Rev != 1 {
		t.Errorf("Policy: got %+v, %v; want revision 1", p, err)
	}
	text, err := c.EvaluatePolicy(ctx, "gold", client.Evaluate{Requested: 3}) // The policy doubles the weight.
	if !strings.Contains(string(text), `"weight":6`) {
		t.Errorf("EvaluatePolicy: got %s, %v; want the weight 6", text, err)
	}
	for _, step := range []struct {
		binding        *client.Binding
		policy, shadow bool
	}{
		{binding: &client.Binding{Name: "gold", Mode: "shadow"}, shadow: true},
		{binding: &client.Binding{Config: "x"}, shadow: true},
		{binding: &client.Binding{Mode: "enforce"}, policy: true},
		{binding: nil},
	} {
		s, err := c.Bind(ctx, "db", step.binding)
		if err != nil {
			t.Fatalf("Bind(%+v): got %v, want no error", step.binding, err)
		}
		d := s.Definition
		if (d.Policy != nil) != step.policy || (d.Shadow != nil) != step.shadow {
			t.Fatalf("%+v: got a policy %t and a shadow %t, want %t and %t", step.binding, d.Policy != nil,
				d.Shadow != nil, step.policy, step.shadow)
		}
		if step.policy && d.Policy.Config != "x" {
			t.Errorf("%+v: got the config %q, want x", step.binding, d.Policy.Config)
		}
	}
}
