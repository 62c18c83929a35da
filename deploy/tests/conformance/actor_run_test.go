package conformance

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/permitd/permitd/deploy/internal/judge"
	"github.com/permitd/permitd/engine/testenv"
)

// runScript works in a grandchild of permitd run, until its stdin ends.
const runScript = `
	[ $LINGER = false ] || trap '' TERM
	` + judge.ShellWork + `
	while [ "$WORK" != /dev/null ]; do ` + judge.ShellWork + `; sleep 0.05; done &
	[ $LINGER = false ] || trap 'echo stopping; read _' TERM
	echo "granted $PERMITD_SLOT $PERMITD_FENCE $PERMITD_SLOT_NAME"
	read _
	[ "$WORK" = /dev/null ] || kill -9 $!`

// What the script and permitd run print.
var (
	saysGranted = regexp.MustCompile(`^granted (\d+) (\d+) (.*)`)
	saysPlace   = regexp.MustCompile(`(\d+)\w\w in (line|the queue)`)
	saysLost    = regexp.MustCompile(`was lost: (\w+)(?:: ([^;]*))?`)
	saysKind    = regexp.MustCompile(`^permitd: ([a-z_]+):`)
)

// underRun starts an actor that makes each acquire a permitd run.
func underRun(t *testing.T, env ...string) *actor {
	testenv.Need(t, "sh")
	a := newActor(t)
	a.hasStopGrace = true
	clients, jobs, inputs := map[string]order{}, map[string]*exec.Cmd{}, map[string]io.Closer{}
	var readers sync.WaitGroup
	t.Cleanup(func() {
		for as, job := range jobs {
			_, _ = inputs[as].Close(), job.Process.Kill() // it may have ended
		}
		readers.Wait()
	})
	a.do = func(o order) {
		switch o.Do {
		case "connect":
			clients[o.Client] = o
		case "acquire":
			job := exec.Command(current, runArguments(clients[o.Client], o)...)
			job.Env = append(environment(env...), "WORK="+cmp.Or(o.Work, os.DevNull), fmt.Sprint("LINGER=", o.Linger))
			input, output := must(job.StdinPipe()), must(job.StdoutPipe())
			job.Stderr = job.Stdout
			if err := job.Start(); err != nil {
				t.Error(err)
				return
			}
			jobs[o.As], inputs[o.As] = job, input
			readers.Go(func() { a.follow(o, job, output) })
		case "cancel":
			_ = jobs[o.As].Process.Signal(syscall.SIGTERM)
		case "release":
			_ = inputs[o.As].Close()
		}
	}
	return a
}

func runArguments(connect, acquire order) []string {
	r := acquire.Request
	args := []string{
		"run", acquire.Semaphore, "--stop-grace", waitTimeout.String(),
		fmt.Sprint("--supersede-holders=", r.SupersedeHolders),
	}
	for flag, value := range map[string]string{
		"--url": connect.URL, "--token": connect.Token, "--ca": connect.CA, "--wait": r.Wait,
		"--stay": r.Stay, "--ttl": r.TTL, "--limit": strconv.Itoa(r.Limit), "--rate": r.Rate,
		"--supersede": r.Supersede, "--timeout": r.Timeout, "--key": r.Key, "--headers": headerLines(connect.Headers),
	} {
		if value != "" && value != "0" {
			args = append(args, flag, value)
		}
	}
	for budget, cost := range r.Cost {
		args = append(args, "--cost", fmt.Sprint(budget, "=", cost))
	}
	return append(args, fmt.Sprint("--release-on-disconnect=", r.ReleaseOnDisconnect), "-c", runScript)
}

// follow turns the output and the exit code of a job into events.
func (a *actor) follow(o order, job *exec.Cmd, output io.Reader) {
	lost, failed := event{Is: "lost", Reason: "expired"}, event{Is: "failed"}
	for lines := bufio.NewScanner(io.TeeReader(output, a)); lines.Scan(); {
		line := lines.Text()
		a.t.Log(line)
		failed.Detail = line
		if m := saysGranted.FindStringSubmatch(line); m != nil {
			slot := must(strconv.Atoi(m[1]))
			fence := must(strconv.ParseInt(m[2], 10, 64))
			a.tellOf(o, event{Is: "granted", Slots: []int{slot}, Fence: fence, SlotNames: m[3:]})
		} else if m := saysPlace.FindStringSubmatch(line); m != nil {
			a.tellOf(o, event{Is: "waiting", Ahead: must(strconv.Atoi(m[1])) - 1})
		} else if m := saysLost.FindStringSubmatch(line); m != nil {
			lost.Reason, lost.Detail = m[1], m[2]
		} else if m := saysKind.FindStringSubmatch(line); m != nil {
			failed.Kind = m[1]
		} else if strings.Contains(line, "no answer yet") {
			a.tellOf(o, event{Is: "unreachable"})
		} else if line == "stopping" {
			a.tellOf(o, event{Is: line})
		}
	}
	switch err := job.Wait(); {
	case err == nil:
		a.tellOf(o, event{Is: "released"})
	case job.ProcessState.ExitCode() == 79: // The lease was lost.
		a.tellOf(o, lost)
	case job.ProcessState.ExitCode() == 69 && failed.Kind == "": // No server answered.
		a.tellOf(o, event{Is: "failed", Kind: "unavailable"})
	default:
		a.tellOf(o, failed)
	}
}
