package client_test

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
)

func TestEvaluatePolicyReturnsThePolicysDecision(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	request := client.Evaluate{Requested: 3, Config: "attribute tier\n* 2"}

	text, err := c.EvaluatePolicy(t.Context(), "builtin:weights", request)

	if !strings.Contains(string(text), `"weight":6`) {
		t.Errorf("got %s, %v; want the weight 6", text, err)
	}
}
