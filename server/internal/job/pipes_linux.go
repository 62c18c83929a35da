package job

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// This file inspects the pipes of other processes through /proc, and takes no data out of them. Each answer is false
// for a process that has ended or belongs to another user.

func descriptorPath(pid int, descriptor string) string {
	return fmt.Sprintf("/proc/%d/fd/%s", pid, descriptor)
}

// inputPipe returns the path of the pipe from which a process reads the job's data, or "". That is its standard input,
// or else a named pipe that it has open only for reading. Other descriptors do not count, because many programs keep
// unnamed pipes for their own use, and servers keep a named pipe for commands open for writing too.
func inputPipe(pid int) string {
	if input := descriptorPath(pid, "0"); isPipeOfJob(input, os.Stdin) {
		return input
	}
	descriptors, _ := os.ReadDir(descriptorPath(pid, ""))
	for _, descriptor := range descriptors {
		path := descriptorPath(pid, descriptor.Name())
		target, _ := os.Readlink(path) // The target of an unnamed pipe is like pipe:[4711].
		if !filepath.IsAbs(target) || !isPipeOfJob(path, os.Stdin) {
			continue
		}
		isInherited := isSameFile(path, descriptorPath(os.Getpid(), descriptor.Name()))
		if !isInherited && !writesTo(pid, path) {
			return path
		}
	}
	return ""
}

// readsPipe reports whether a process reads the job's data from a pipe. A process may have inherited the descriptor of
// a named pipe without reading it. So that pipe counts only while data waits in it, or in the process's output.
func readsPipe(pid int) bool {
	input, output := inputPipe(pid), descriptorPath(pid, "1")
	switch input {
	case "":
		return false
	case descriptorPath(pid, "0"):
		return true
	}
	return hasData(input) || isPipeOfJob(output, os.Stdout) && hasData(output)
}

// expectsInput reports whether data waits in a process's pipe, or may still come.
func expectsInput(pid int) bool {
	foundData, wouldBlock := peek(inputPipe(pid))
	return foundData || wouldBlock
}

// readsOutputOf reports whether a process reads the standard output or error of writer.
func readsOutputOf(pid, writer int) bool {
	input := inputPipe(pid)
	return isSameFile(input, descriptorPath(writer, "1")) || isSameFile(input, descriptorPath(writer, "2"))
}

// pipesInto reports whether the standard output of a process is the pipe of reader.
func pipesInto(pid, reader int) bool { return isSameFile(descriptorPath(pid, "1"), inputPipe(reader)) }

// isAbandonedHelper reports whether a process has read all its requests from one pipe, and answers into another pipe
// that nobody reads any more. The worker of a build tool is left behind like that.
func isAbandonedHelper(pid int) bool {
	input, output := inputPipe(pid), descriptorPath(pid, "1")
	return input != "" && isPipeOfJob(output, os.Stdout) && isBroken(output) && !hasData(input)
}

// isStranded reports whether a process reads an empty pipe that is still open, although no other one of members can
// write to it.
func isStranded(pid int, members []processInfo) bool {
	// The writers are checked first. Otherwise a member could write its last lines and end between the two checks.
	if len(feedersOf(pid, members)) > 0 {
		return false
	}
	_, wouldBlock := peek(inputPipe(pid))
	return wouldBlock
}

// feedersOf returns the pids of the other candidates that can write to the pipe of a process.
func feedersOf(pid int, candidates []processInfo) (feeders []int) {
	input := inputPipe(pid)
	for _, p := range candidates {
		if input != "" && p.pid != pid && writesTo(p.pid, input) {
			feeders = append(feeders, p.pid)
		}
	}
	return feeders
}

// isPipeOfJob reports whether path is a pipe, other than the stream that the job has inherited from this process.
func isPipeOfJob(path string, inherited *os.File) bool {
	info, err := os.Stat(path)
	own, _ := inherited.Stat() // A closed stream equals no file.
	return err == nil && info.Mode().Type() == os.ModeNamedPipe && !os.SameFile(info, own)
}

func isSameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// openMode returns the flags of a descriptor, and its position in its file. See proc_pid_fdinfo(5).
func openMode(pid int, descriptor string) (flags int, position int64) {
	info, _ := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/%s", pid, descriptor))
	_, _ = fmt.Sscanf(string(info), "pos: %d\nflags: %o", &position, &flags) // A closed descriptor looks read-only.
	return flags, position
}

func allowsWriting(flags int) bool { return flags&unix.O_ACCMODE != unix.O_RDONLY }

// writesTo reports whether a process has a pipe open for writing.
func writesTo(pid int, pipe string) bool {
	descriptors, _ := os.ReadDir(descriptorPath(pid, ""))
	return slices.ContainsFunc(descriptors, func(descriptor os.DirEntry) bool {
		if !isSameFile(descriptorPath(pid, descriptor.Name()), pipe) {
			return false
		}
		flags, _ := openMode(pid, descriptor.Name())
		return allowsWriting(flags)
	})
}

func hasData(pipe string) bool {
	found, _ := peek(pipe)
	return found
}

// peek reports whether a read of a pipe would return data, or would wait for a writer. At its end, neither is true.
func peek(pipe string) (foundData, wouldBlock bool) {
	fd, err := unix.Open(pipe, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return false, false
	}
	defer func() { _ = unix.Close(fd) }()
	var scratch [2]int
	if unix.Pipe2(scratch[:], unix.O_CLOEXEC) != nil {
		return false, false
	}
	defer func() { _, _ = unix.Close(scratch[0]), unix.Close(scratch[1]) }()
	copied, err := unix.Tee(fd, scratch[1], 1, unix.SPLICE_F_NONBLOCK)
	return err == nil && copied > 0, errors.Is(err, unix.EAGAIN)
}

// isBroken reports whether a pipe has no reader left.
func isBroken(pipe string) bool {
	fd, err := unix.Open(pipe, unix.O_WRONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return errors.Is(err, unix.ENXIO)
	}
	defer func() { _ = unix.Close(fd) }()
	state := []unix.PollFd{{Fd: int32(fd)}}
	_, _ = unix.Poll(state, 0) // After an error, Revents stays 0.
	return state[0].Revents&unix.POLLERR != 0
}
