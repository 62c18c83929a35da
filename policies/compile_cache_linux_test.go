package policies

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies/wasm"
)

// If a module counted as compiled although its code is missing, wazero would compile it inside the server, without the
// limits of the child process.
func TestAModuleWithoutCodeDoesNotCountAsCompiled(t *testing.T) {
	t.Parallel()
	c, err := newCompiler(t.TempDir())
	testenv.NoError(t, err)
	defer func() { testenv.NoError(t, c.dir.remove()) }()
	const sum = "sum" // This stands for the SHA-256 of the module.
	dir := filepath.Join(c.dir.path, sum)
	malformed := []byte("no module")

	if err := c.ensureCompiled(t.Context(), sum, dir, malformed); err == nil || c.has(sum) {
		t.Errorf("after a failed child: got the error %v and compiled=%t, want an error and false", err, c.has(sum))
	}

	c.setCompiled(sum, true)
	if _, err := c.load(sum, dir, &wasm.Module{}, malformed); err == nil || c.has(sum) {
		t.Errorf("after a failed load: got the error %v and compiled=%t, want an error and false", err, c.has(sum))
	}

	c.setCompiled(sum, true)
	testenv.NoError(t, os.MkdirAll(dir, 0o700))
	testenv.NoError(t, c.removeAllExcept(nil))
	if p, err := c.load(sum, dir, &wasm.Module{}, malformed); p != nil || !errors.Is(err, errCodeRemoved) {
		t.Errorf("after a removal: got the program %v and the error %v, want only %v", p, err, errCodeRemoved)
	}
}
