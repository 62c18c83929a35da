package semaphore

import "testing"

func TestATypoResemblesItsNameButAnotherRealNameDoesNot(t *testing.T) {
	for pair, want := range map[[2]string]bool{
		{"tokens", "token"}:             true,
		{"tokens", "Tokens"}:            true,
		{"tokens", "tokns"}:             true,
		{"tokens", "tokesn"}:            true,
		{"tokens_in", "token_in"}:       true,
		{"in_tokens", "in_tokns"}:       true,
		{"größe", "grße"}:               true,
		{"gpt4", "gpt4o"}:               false,
		{"gpt4_tokens", "gpt4o_tokens"}: false,
		{"gpt-4-mini", "gpt-4o-mini"}:   false,
		{"iphone6", "iphone6s"}:         false,
		{"cpu", "vcpu"}:                 false,
		{"worker_cpu", "worker_vcpu"}:   false,
		{"tpm", "itpm"}:                 false,
		{"tpm", "rpm"}:                  false,
	} {
		if got, reversed := Similar(pair[0], pair[1]), Similar(pair[1], pair[0]); got != want || reversed != want {
			t.Errorf("%q: got %t, and %t in reverse, want %t", pair, got, reversed, want)
		}
	}
}
