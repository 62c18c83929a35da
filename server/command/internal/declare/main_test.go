package declare

import (
	"testing"

	"github.com/permitd/permitd/policies"
)

// TestMain lets the test binary serve as the child process that compiles policies.
func TestMain(m *testing.M) {
	policies.CompileChild()
	m.Run()
}
