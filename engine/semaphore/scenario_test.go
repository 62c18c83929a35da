package semaphore

import (
	"fmt"
	"strings"
	"testing"
)

// A scenario is a short script (script_test.go) on a new State, with one result that matters. The files
// scenario_*_test.go have tables of them, with a case on each side of a rule's bound. The clock begins at 00:01 on
// 1 January.

// scenario returns the state after a script, in which semicolons also separate calls.
func scenario(t *testing.T, script string) *scriptRunner {
	t.Helper()
	w := newScriptRunner()
	for call := range strings.FieldsFuncSeq(script, func(r rune) bool { return r == '\n' || r == ';' }) {
		if strings.TrimSpace(call) != "" {
			w.runLine(t, call)
		}
	}
	t.Logf("the script printed:\n%s", &w.out)
	return w
}

// repeated returns n copies of a call, each with an ID of its own that begins with prefix.
func repeated(n int, prefix, call string) (script string) {
	for i := range n {
		script += fmt.Sprintf("\n%s%d: %s\n", prefix, i, call)
	}
	return script
}

func (w *scriptRunner) mustWait(t *testing.T, id string) WaiterDetail {
	t.Helper()
	detail, ok := w.Waiter(w.now, id)
	if !ok {
		t.Fatalf("%s is in no queue, want it to wait", id)
	}
	return detail
}

// timesOutTwice returns the calls of a request that then keeps its place, with whatever it may reserve.
func timesOutTwice(id, request string) string {
	call := fmt.Sprintf("acquire %s key=%s", request, id)
	return fmt.Sprintf("\n%s-0: %s wait=1s; after 1s; %s: %s\n", id, call, id, call)
}
