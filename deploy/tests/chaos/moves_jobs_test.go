package chaos

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/judge"
	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// Of the jobs of a move, the first runningJobs hold all permits, and the others wait.
const runningJobs, queuedJobs = 2, 3

// moveJobs are processes of permitd run with the default TTL, which have the URLs of all servers. Each notes its number
// in the file "started", and works for the judge until a file with its number exists.
type moveJobs struct {
	t      *testing.T
	dir    string
	client *client.Client
	// results has a channel for each job, which gets "" if the job has succeeded, and otherwise its output.
	results []chan string
	// idleLease is a lease over REST that nobody renews.
	idleLease string
}

func startMoveJobs(t *testing.T, servers []*launch.Server) *moveJobs {
	var urls []string
	for _, s := range servers {
		urls = append(urls, s.URL)
	}
	j := &moveJobs{t: t, dir: t.TempDir()}
	j.client = j.connect(strings.Join(urls, ","))
	for i := range runningJobs + queuedJobs {
		// The jobs begin at different servers.
		j.start(i, strings.Join(urls, ","))
		urls = append(urls[1:], urls[0])
		j.await(j.client, min(i+1, runningJobs), max(0, i+1-runningJobs))
		if i < runningJobs {
			testenv.AwaitText(t, fmt.Sprint(i), j.started)
		}
	}
	// A new leader's clock goes on from the last write, and it accepts no place from a later time. That is so in any
	// failover (web/docs/guarantees.md). So this write comes after the last waiter has arrived.
	grant, err := j.client.Grant(t.Context(), "idle", client.Request{Limit: 1, TTL: time.Hour})
	testenv.NoError(t, err)
	j.idleLease = grant.Secret
	return j
}

func (j *moveJobs) connect(url string) *client.Client {
	c, err := client.New(client.Config{URL: url})
	testenv.NoError(j.t, err)
	j.t.Cleanup(c.Close)
	return c
}

func (j *moveJobs) start(number int, urls string) {
	script := fmt.Sprintf("printf %d >>started; while %s; [ ! -e %[1]d ]; do sleep 0.2; done", number, judge.ShellWork)
	job := exec.CommandContext(j.t.Context(), current, "run", "jobs", "--limit", fmt.Sprint(runningJobs), "--url", urls,
		"-c", script)
	job.Dir = j.dir
	job.Env = append(os.Environ(), "WORK=work")
	job.WaitDelay = requestTimeout
	result := make(chan string, 1)
	j.results = append(j.results, result)
	go func() {
		defer close(result)
		said, err := job.CombinedOutput()
		if err != nil {
			result <- fmt.Sprintf("%v\n%s", err, said)
		}
	}()
	j.t.Cleanup(func() {
		if failure := <-result; failure != "" {
			j.t.Logf("job %d: %s", number, failure)
		}
	})
}

// started returns the numbers of the jobs that have started, in that order.
func (j *moveJobs) started() string {
	text, _ := os.ReadFile(filepath.Join(j.dir, "started")) // The first job creates it.
	return string(text)
}

// await waits until so many jobs hold a permit, and so many wait.
func (j *moveJobs) await(c *client.Client, running, queued int) {
	j.t.Helper()
	const format = "%d running, %d queued"
	testenv.AwaitEqual(j.t, "the jobs", fmt.Sprintf(format, running, queued), func() string {
		s, err := c.Semaphore(j.t.Context(), "jobs")
		if err != nil {
			return err.Error()
		}
		return fmt.Sprintf(format, s.Status.InUse, s.Status.Waiting)
	})
}

// awaitAllAt waits until a server knows all leases and waiters.
func (j *moveJobs) awaitAllAt(s *launch.Server) {
	j.t.Helper()
	j.await(j.connect(s.URL), runningJobs, queuedJobs)
}

// expectOneGrantOfAFreePermit takes a lock at the new leader, which is free in the memory of the frozen one. It asks
// the frozen leader for the same lock, and has it wake up.
func (j *moveJobs) expectOneGrantOfAFreePermit(leader, frozen *launch.Server, wake func()) {
	request := client.Request{Limit: 1, TTL: time.Hour, Wait: client.NoWait}
	_, err := j.connect(leader.URL).Grant(j.t.Context(), "lock", request)
	testenv.NoError(j.t, err)
	ctx, cancel := context.WithTimeout(j.t.Context(), 2*time.Second) // A refusal may take much longer.
	defer cancel()
	wake()
	if grant, err := j.connect(frozen.URL).Grant(ctx, "lock", request); err == nil {
		j.t.Errorf("the old leader has granted %+v, want no second grant", grant)
	}
}

// finish ends the jobs one by one. Job 1 is the last, so the queued ones pass through one slot, in their order.
func (j *moveJobs) finish() {
	j.await(j.client, runningJobs, queuedJobs)
	if got := j.started(); got != "01" {
		j.t.Errorf("before any job has ended, the jobs %s have started, want 01", got)
	}
	for _, number := range []int{0, 2, 3, 4, 1} {
		testenv.WriteFile(j.t, filepath.Join(j.dir, fmt.Sprint(number)), "")
		failure := testenv.Receive(j.t, fmt.Sprint("job ", number, " ends"), j.results[number])
		if failure != "" {
			j.t.Errorf("job %d: got %s, want it to succeed", number, failure)
		}
	}
	if got := j.started(); got != "01234" {
		j.t.Errorf("the jobs started in the order %s, want 01234", got)
	}
	holders, err := judge.Check(filepath.Join(j.dir, "work"), runningJobs)
	if err != nil || holders != len(j.results) {
		j.t.Errorf("the judge saw %d holders and the error %v, want %d and none", holders, err, len(j.results))
	}
	j.await(j.client, 0, 0)
}

func (j *moveJobs) expectIdleLeaseHeld() {
	if _, err := j.client.Release(j.t.Context(), j.idleLease, 0); err != nil {
		j.t.Errorf("releasing the lease from before the move: got %v, want success", err)
	}
}
