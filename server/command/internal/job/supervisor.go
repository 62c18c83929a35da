//go:build unix

package job

import (
	"bytes"
	"cmp"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"
)

// The supervisor is a second copy of this program, between permitd run and the command. It adopts the job's orphans, so
// that they can be found, and it ends the job when run cannot: after kill -9, or while run is suspended. Over a socket
// it reads a Spec and then orders, and writes Events.
//
// Its name does not contain "permitd", so that whoever kills run by name leaves it to clean up.
const supervisorName = "job-supervisor"

const (
	// pollEvery is how often the supervisor looks for what is left of a job that it ends.
	pollEvery = 100 * time.Millisecond
	// never is a wait that does not end.
	never time.Duration = math.MaxInt64 / 2
)

// init turns this process into the supervisor if it was started under supervisorName. Doing so here, and not in main,
// works in every program that calls Start. It also starts the command from the main thread, as Pdeathsig needs.
func init() {
	if len(os.Args) == 2 && os.Args[0] == supervisorName {
		if fd, err := strconv.Atoi(os.Args[1]); err == nil {
			syscall.CloseOnExec(fd)
			_ = syscall.SetNonblock(fd, true) // Only then can a read have a deadline.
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

// tree returns the processes of a job whose run is in this session and process group.
func (spec Spec) tree(supervisor, command, session, group int) processTree {
	if spec.OwnGroup {
		group = command
	}
	return processTree{
		supervisor: supervisor, command: command, ownGroup: spec.OwnGroup,
		keepDaemons: spec.KeepDaemons, session: session, group: group,
	}
}

// order tells the supervisor what to do if run dies or falls silent. Each order replaces the previous one.
type order struct {
	// Deadline is like Spec.Deadline.
	Deadline time.Duration
	// Succeeded is Job.Succeeded. The supervisor then ends the job only if that has a sharer.
	Succeeded bool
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
	// Empty says that no child is left. run reads no further event.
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
	session, group := ownSession(), syscall.Getpgrp() // spec.start moves this process out of the group.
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
	exits := make(chan Event, 2) // reapChildren reports two events, so it never waits for this channel.
	go func() {
		defer close(exits)
		reapChildren(pid, func(e Event) {
			report(e) // This process may end once it has seen the event, so the report comes first.
			exits <- e
		})
	}()

	killAt, succeeded := spec.awaitFailure(conn, decoder)
	leaveRunning := succeeded && openRoster(spec.Roster).markClosed()
	_ = os.Remove(spec.TempFile)
	_ = os.Remove(spec.Roster)
	if !leaveRunning {
		report(Event{Expired: true})
		j := &Job{
			tree: spec.tree(os.Getpid(), pid, session, group), commandFirst: spec.CommandFirst, events: exits,
			killAt: killAt, encoder: gob.NewEncoder(io.Discard), stderr: io.Discard, denied: map[int]bool{},
		}
		j.stopWithoutRun()
	}
}

// stopWithoutRun stops the job as run would, and waits until it is over. The caller must set j.killAt.
func (j *Job) stopWithoutRun() {
	for len(j.events) > 0 { // If the command has ended, its pid may be in use again.
		j.Handle(<-j.events, true)
	}
	if j.Overdue() {
		j.Stop(syscall.SIGKILL)
	} else {
		j.Stop(syscall.SIGTERM)
	}
	overdue := time.After(time.Until(j.killAt))
	for !j.Advance(never) {
		select {
		case e, ok := <-j.events:
			j.Handle(e, ok)
		case <-overdue:
		case <-time.After(pollEvery):
		}
	}
}

// awaitFailure waits until run has died or has missed its deadline. It returns the time at which to kill the job, and
// the last order's Succeeded. If all goes well it does not return, because run kills the supervisor.
func (spec Spec) awaitFailure(conn *os.File, decoder *gob.Decoder) (killAt time.Time, succeeded bool) {
	for last := (order{Deadline: spec.Deadline}); ; {
		deadline := time.Now().Add(cmp.Or(last.Deadline, never))
		_ = conn.SetReadDeadline(deadline)
		var next order
		if decoder.Decode(&next) != nil {
			return time.Now().Add(min(spec.Grace, time.Until(deadline))), last.Succeeded
		}
		last = next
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

// reapChildren waits for the command and for all adopted orphans.
func reapChildren(command int, report func(Event)) {
	for {
		var status syscall.WaitStatus
		switch pid, err := syscall.Wait4(-1, &status, 0, nil); {
		case pid == command:
			// Most commands leave no process. If run learns that at once, it need not list the system's processes.
			_, err = syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
			report(Event{Exited: true, Status: status, Empty: errors.Is(err, syscall.ECHILD)})
			command = 0 // the pid may be used again
		case errors.Is(err, syscall.ECHILD):
			report(Event{Empty: true})
			return
		}
	}
}
