package declare

import (
	"testing"

	"github.com/permitd/permitd/policies"
)

func TestMain(m *testing.M) {
	policies.CompileChild()
	m.Run()
}
