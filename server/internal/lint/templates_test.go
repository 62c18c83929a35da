package lint

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

// A user has paused eu/*, but overlapping templates such as */db still grant some of its names. The warning names
// those that the user's token may read (Shown), and only hints at the others (Hidden).
func TestAUserIsAskedToPauseOnlyTemplatesThatTheTokenMayRead(t *testing.T) {
	t.Parallel()
	const (
		leftAlone = "; --all leaves a template alone that also matches other names, so "
		ofShown   = "still granting under eu/*: the template */db" + leftAlone + "pause it yourself"
		ofHidden  = "still granting under eu/*: some that your token may not read" + leftAlone +
			"ask somebody with more rights to pause it"
	)
	shown := []string{"the template */db"}
	for _, c := range []struct {
		name        string
		overlapping Names
		want        []string
	}{
		{"none", Names{}, nil},
		{"shown", Names{Shown: shown}, []string{ofShown}},
		{"hidden", Names{Hidden: true}, []string{ofHidden}},
		{"both", Names{Shown: shown, Hidden: true}, []string{ofShown, ofHidden}},
	} {
		got := PauseMissed("eu/*", true, Names{}, c.overlapping)

		if diff := cmp.Diff(c.want, got); diff != "" {
			t.Errorf("%s: warnings (-want +got):\n%s", c.name, diff)
		}
	}
}

// A pause that a resume has missed may have a reason of its own, such as a broken schema.
func TestAResumeNamesWhatIsStillPausedAndAdvisesNothing(t *testing.T) {
	t.Parallel()
	want := []string{
		"still paused under eu/*: eu/db",
		"still paused under eu/*: the template */db; --all leaves a template alone that also matches other names",
	}

	got := PauseMissed("eu/*", false, Names{Shown: []string{"eu/db"}}, Names{Shown: []string{"the template */db"}})

	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("warnings (-want +got):\n%s", diff)
	}
}
