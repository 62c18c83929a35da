package platforms

import (
	"debug/buildinfo"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// testNotices compares the notices with the modules that the linker has recorded in the program.
func testNotices(t *testing.T) {
	testenv.Extended(t)
	testenv.Need(t, "sh", "go")
	info, err := buildinfo.ReadFile(*program)
	if err != nil || len(info.Deps) == 0 {
		t.Fatalf("got the build info %v and the error %v, want a list of dependencies", info, err)
	}
	cmd := testenv.Command("sh", "../../notices.sh")
	cmd.Stderr = t.Output()
	notices, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"= Go go1.", "= preact, in the console", ": NOTICE =", "Permission is hereby granted"}
	for _, module := range info.Deps {
		want = append(want, "= "+module.Path+" "+module.Version+": ")
	}
	for _, text := range want {
		if !strings.Contains(string(notices), text) {
			t.Errorf("the notices lack %q", text)
		}
	}
}
