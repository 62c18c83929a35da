package chaos

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/permitd/permitd/deploy/internal/judge"
)

func (w *world) workFile(semaphore string) string { return filepath.Join(w.dir, semaphore+".work") }

// use does a step of work for the judge, if the holder still trusts its lease. The lock keeps a successor's work
// from coming between that check and the step, which a busy machine could otherwise cause.
func (w *world) use(l lease) {
	w.workMu.Lock()
	defer w.workMu.Unlock()
	for _, slot := range l.slots {
		if w.now() >= l.until {
			return
		}
		if err := judge.Work(w.workFile(l.semaphore), slot, l.fence); err != nil {
			w.t.Error(err)
		}
	}
}

// runJobs competes with the other clients through permitd run. The work is done by a grandchild that never ends by
// itself. The command fails, because permitd run would leave that grandchild running after a success.
func (w *world) runJobs(ctx context.Context) {
	codes := map[int]int{}
	for ctx.Err() == nil {
		limit, cancel := context.WithTimeout(w.t.Context(), recoveryTimeout)
		job := exec.CommandContext(limit, current, "run", "two", "--limit", "2",
			"--url", w.fronts, "--ttl", ttlMin.String(),
			"--wait", waitMax.String(), "-c", "while "+judge.ShellWork+"; do sleep 0.02; done & sleep 1; exit 3")
		job.Env = append(os.Environ(), "WORK="+w.workFile("two"))
		job.WaitDelay = requestTimeout
		said, err := job.CombinedOutput()
		cancel()
		code := job.ProcessState.ExitCode()
		if !slices.Contains([]int{3, 69, 75, 79}, code) { // done, no server, no permit, lost
			w.t.Errorf("permitd run: got %v, want the exit code 3, 69, 75 or 79\n%s", err, said)
			return
		}
		codes[code]++
	}
	w.logEvent("exit codes of permitd run: %v", codes)
}

func (w *world) judgeWork() {
	for name, limit := range semaphores {
		holders, err := judge.Check(w.workFile(name), limit)
		if err != nil {
			w.t.Error(err)
		}
		w.logEvent("the judge saw %d holders of %s work", holders, name)
	}
}
