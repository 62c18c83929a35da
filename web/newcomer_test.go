package web

import (
	"strings"
	"testing"
)

func TestAServerThatIsNotInstalledSuggestsACommandThatWorks(t *testing.T) {
	t.Parallel()
	bin := build(t)
	r := newReader(t, bin)
	r.run("cp -R " + bin + " 'my build'")
	_, suggestion, _ := strings.Cut(r.serve("env PATH=/nowhere 'my build/permitd'"), "Try it: ")
	suggestion = strings.Replace(suggestion, "sleep 10", "/bin/echo ran", 1)
	if got, _ := r.run("cd /; PATH=/nowhere " + suggestion); !strings.HasSuffix(got, "ran\n") {
		t.Errorf("%s: got %q, want it to run", suggestion, got)
	}
}
