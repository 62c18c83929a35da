//go:build unix

package runcmd

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/semaphore"
)

func TestTheDefaultHolderIsValidWhateverTheProgramIsCalled(t *testing.T) {
	t.Parallel()
	for _, program := range []string{
		"a\nb", "a\u2028b", "a\u200fb", "a\xffb", strings.Repeat("ü", semaphore.HolderMax),
	} {
		if err := semaphore.ValidText("holder", defaultHolder(program), 1, semaphore.HolderMax); err != nil {
			t.Errorf("the default holder of %q is invalid: %v", program, err)
		}
	}
}
