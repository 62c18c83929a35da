package cli

import "testing"

func TestAWrappedExampleCanBePasted(t *testing.T) {
	t.Parallel()
	got := wrapHelpLine("  permitd run gpu -c 'python train.py --fast'", 40)
	if want := "  permitd run gpu -c \\\n    'python train.py --fast'"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
