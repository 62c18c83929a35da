//go:build unix

package job

import (
	"bytes"
	"cmp"
	"encoding/gob"
	"errors"
	"fmt"
	"math"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"
)

// The supervisor is a second copy of this program, between permitd run and the command. It adopts the job's orphans, so
// that they can be found, and it ends the job when run cannot: after kill -9, or while run is suspended. Over a socket
// it reads a Spec and then deadlines, and writes Events.
//
// Its name does not contain "permitd", so that whoever kills run by name leaves it to clean up.
const supervisorName = "job-supervisor"

// pollEvery is how often the supervisor looks for what is left of a job that it ends.
const pollEvery = 100 * time.Millisecond

// init turns this process into the supervisor if it was started under supervisorName. Doing so here, and not in main,
// works in every program that calls Start. It also starts the command from the main thread, as Pdeathsig needs.
func init() {
	if len(os.Args) == 2 && os.Args[0] == supervisorName {
		if fd, err := strconv.Atoi(os.Args[1]); err == nil {
			syscall.CloseOnExec(fd)
			superviseJob(os.NewFile(uintptr(fd), "run"))
			os.Exit(0)
		}
	}
}

// Spec says what the supervisor starts.
type Spec struct {
	Path string
	Args []string
	// OwnGroup gives the command its own process group. It is false in a terminal's foreground, where the command must
	// be able to read the terminal and to get ^C.
	OwnGroup bool
	// Grace is the time between SIGTERM and SIGKILL when run has died.
	Grace time.Duration
	// Deadline is the time after which the job is killed, unless Job.SetDeadline changes it. 0 means never.
	Deadline time.Duration
	// TempFile is removed when run has died.
	TempFile string
	// Roster is the path of an empty file, in which nested --reentrant runs list themselves so that the job waits for
	// them. It is removed like TempFile.
	Roster string

	// CommandFirst gives a signal that stops the job to the command alone, and to the other processes once the command
	// has ended.
	CommandFirst bool
	// KeepDaemons leaves out of the job each process that is in neither run's session nor one that the command itself
	// has started.
	KeepDaemons bool
}

// tree returns the processes of a job that was started in this session.
func (spec Spec) tree(supervisor, command, session int) processTree {
	return processTree{
		supervisor: supervisor, command: command, ownGroup: spec.OwnGroup,
		keepDaemons: spec.KeepDaemons, session: session,
	}
}

// Event is one thing that the supervisor reports. The first has PID or Error.
type Event struct {
	PID   int
	Error string
	// Signal was sent to the supervisor, as by kill $PPID.
	Signal syscall.Signal
	// Expired says that the deadline has passed, and the job is being killed.
	Expired bool
	// Exited says that the command has ended with Status.
	Exited bool
	Status syscall.WaitStatus
	// Empty says that no child is left. This is the last event.
	Empty bool
}

// NotifyForwarded subscribes to the signals that are passed on to a job.
func NotifyForwarded(signals chan<- os.Signal) {
	for _, s := range append([]syscall.Signal{syscall.SIGUSR1, syscall.SIGUSR2}, stopSignals...) {
		if !signal.Ignored(s) { // A signal that nohup or a shell's & ignores must stay ignored for the command.
			signal.Notify(signals, s)
		}
	}
}

// superviseJob is the supervisor's main function. Its goroutines end with the process.
func superviseJob(conn *os.File) {
	decoder, encoder := gob.NewDecoder(conn), gob.NewEncoder(conn)
	report := func(e Event) { _ = encoder.Encode(e) } // run may have died
	var spec Spec
	if decoder.Decode(&spec) != nil {
		return
	}
	signals := make(chan os.Signal, 16)
	NotifyForwarded(signals)
	session := ownSession() // spec.start may move this process to a new session.
	pid, err := spec.start()
	if err != nil {
		report(Event{Error: fmt.Sprintf("%s: %v", spec.Args[0], err)})
		return
	}
	report(Event{PID: pid})
	go func() {
		for s := range signals {
			report(Event{Signal: s.(syscall.Signal)})
		}
	}()
	exited := make(chan struct{})
	empty := make(chan struct{})
	go func() {
		reapChildren(pid, exited, report)
		close(empty)
	}()

	tree := spec.tree(os.Getpid(), pid, session)
	killAt := spec.awaitFailure(decoder)
	report(Event{Expired: true})
	_ = os.Remove(spec.TempFile)
	_ = os.Remove(spec.Roster)
	if spec.CommandFirst && time.Now().Before(killAt) {
		stopCommand(&tree, exited, killAt)
	}
	if time.Now().Before(killAt) {
		tree.signal(syscall.SIGTERM, false /* fromKeyboard */)
	}
	awaitEnd(&tree, exited, empty, killAt)
}

// awaitEnd waits until the job is over, and kills it from killAt on. exited is closed when the command has ended, and
// empty when this process has no child left.
func awaitEnd(tree *processTree, exited, empty <-chan struct{}, killAt time.Time) {
	for empty != nil || len(tree.members()) > 0 {
		if exited == nil && tree.onlyDaemonsLeft() {
			return
		}
		pause := min(pollEvery, time.Until(killAt))
		if pause <= 0 {
			tree.signal(syscall.SIGKILL, false /* fromKeyboard */)
			pause = pollEvery
		}
		select {
		case <-exited:
			exited = nil
		case <-empty:
			empty = nil
		case <-time.After(pause):
		}
	}
}

// stopCommand sends SIGTERM to the command alone, and waits until it has exited, but not beyond killAt.
func stopCommand(tree *processTree, exited <-chan struct{}, killAt time.Time) {
	select {
	case <-exited:
		return // Its pid may be in use again.
	default:
		tree.signalCommand(syscall.SIGTERM)
	}
	select {
	case <-exited:
	case <-time.After(time.Until(killAt)):
	}
}

// awaitFailure waits until run has died or has missed its deadline, and returns the time at which to kill the job. If
// all goes well it does not return, because run kills the supervisor.
func (spec Spec) awaitFailure(decoder *gob.Decoder) (killAt time.Time) {
	deadlines := make(chan time.Duration)
	go func() {
		defer close(deadlines)
		for d := time.Duration(0); decoder.Decode(&d) == nil; {
			deadlines <- d
		}
	}()
	const never = math.MaxInt64 / 2
	deadline := time.Now().Add(cmp.Or(spec.Deadline, never))
	for {
		select {
		case d, alive := <-deadlines:
			if !alive {
				return time.Now().Add(min(spec.Grace, time.Until(deadline)))
			}
			deadline = time.Now().Add(d)
		case <-time.After(time.Until(deadline)):
			return deadline
		}
	}
}

// start starts the command, and takes this process out of run's process group, which may be killed or suspended as a
// whole.
func (spec Spec) start() (pid int, err error) {
	adoptOrphans()
	if spec.OwnGroup {
		_ = syscall.Setpgid(0, 0)
	} else {
		defer func() { _, _ = syscall.Setsid() }() // once the command has inherited the group and the terminal
	}
	attr := &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: attributes(spec.OwnGroup)}
	pid, err = syscall.ForkExec(spec.Path, spec.Args, attr)
	if errors.Is(err, syscall.ENOEXEC) && isScript(spec.Path) {
		return syscall.ForkExec("/bin/sh", spec.shellArgs(), attr)
	}
	return pid, err
}

// Exec replaces this process with the command of Path and Args, which gets no supervisor. It returns only if that
// fails.
func (spec Spec) Exec(env []string) error {
	err := syscall.Exec(spec.Path, spec.Args, env)
	if errors.Is(err, syscall.ENOEXEC) && isScript(spec.Path) {
		err = syscall.Exec("/bin/sh", spec.shellArgs(), env)
	}
	return fmt.Errorf("%s: %w", spec.Args[0], err)
}

// shellArgs returns the arguments with which a shell runs the command as a script.
func (spec Spec) shellArgs() []string {
	return append([]string{"sh", "--", spec.Path}, spec.Args[1:]...)
}

// isScript tells a script without #! from a program for another machine, as shells do: its first line is text.
func isScript(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }()
	head := make([]byte, 128)
	n, _ := f.Read(head)
	line, _, _ := bytes.Cut(head[:n], []byte("\n"))
	return bytes.IndexByte(line, 0) < 0
}

// reapChildren waits for the command and for all adopted orphans. It closes exited when the command has ended.
func reapChildren(command int, exited chan<- struct{}, report func(Event)) {
	for {
		var status syscall.WaitStatus
		switch pid, err := syscall.Wait4(-1, &status, 0, nil); {
		case pid == command:
			report(Event{Exited: true, Status: status})
			close(exited) // This process may end now, so the report comes first.
			command = 0   // the pid may be used again
		case errors.Is(err, syscall.ECHILD):
			report(Event{Empty: true})
			return
		}
	}
}
