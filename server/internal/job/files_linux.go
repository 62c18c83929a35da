package job

import (
	"bufio"
	"fmt"
	"maps"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// This file inspects the regular files and the sockets of other processes through /proc. It finds none for a process
// that has ended or belongs to another user.

// openFiles returns what a process has open, by descriptor.
func openFiles(pid int) map[string]os.FileInfo {
	files := map[string]os.FileInfo{}
	descriptors, _ := os.ReadDir(descriptorPath(pid, ""))
	for _, descriptor := range descriptors {
		if info, err := os.Stat(descriptorPath(pid, descriptor.Name())); err == nil {
			files[descriptor.Name()] = info
		}
	}
	return files
}

// filesOfJob is openFiles for one type of file. It leaves out what this process has open too, such as a log that the
// job has inherited, and to which other jobs may write.
func filesOfJob(pid int, fileType os.FileMode) map[string]os.FileInfo {
	files := openFiles(pid)
	maps.DeleteFunc(files, func(_ string, info os.FileInfo) bool { return info.Mode().Type() != fileType })
	for _, own := range openFiles(os.Getpid()) {
		maps.DeleteFunc(files, func(_ string, info os.FileInfo) bool { return os.SameFile(info, own) })
	}
	return files
}

func idOf(info os.FileInfo) fileID {
	stat := info.Sys().(*syscall.Stat_t)
	return fileID{device: uint64(stat.Dev), inode: stat.Ino} //nolint:unconvert // Dev has 32 bits on MIPS.
}

// writtenFiles returns the job's regular files that a process has open for writing.
//
// Others may append to the same file, as to a shared log. So a file in append mode counts only up to the descriptor's
// position, which their writes do not move. In other modes the position misses pwrite and an unfinished copy_file_range.
func writtenFiles(pid int) (files []writtenFile) {
	const regular = 0
	for descriptor, info := range filesOfJob(pid, regular) {
		flags, size := openMode(pid, descriptor)
		if flags&syscall.O_APPEND == 0 {
			size = info.Size()
		}
		if allowsWriting(flags) {
			files = append(files, writtenFile{id: idOf(info), size: size, isStderr: descriptor == "2"})
		}
	}
	return files
}

// transferredBytes returns how many bytes a process and its reaped children have read and written. Both counts are 0
// if the system hides them. See proc_pid_io(5).
func transferredBytes(pid int) (read, written uint64) {
	counters, _ := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	_, _ = fmt.Sscanf(string(counters), "rchar: %d\nwchar: %d", &read, &written)
	return read, written
}

// listens reports whether a process listens on a TCP port. A Unix socket is no sign of a server, because ssh listens on
// one under ControlMaster.
func listens(pid int) bool {
	sockets := map[string]bool{}
	for _, info := range filesOfJob(pid, os.ModeSocket) {
		sockets[strconv.FormatUint(idOf(info).inode, 10)] = true
	}
	return len(sockets) > 0 && (hasListener(pid, "tcp", sockets) || hasListener(pid, "tcp6", sockets))
}

// hasListener reports whether a table of /proc/PID/net shows one of the inodes as listening. Linux lists the listeners
// first, so the connections are not read, of which a busy machine has very many.
func hasListener(pid int, table string, inodes map[string]bool) bool {
	file, err := os.Open(fmt.Sprintf("/proc/%d/net/%s", pid, table))
	if err != nil {
		return false
	}
	defer func() { _ = file.Close() }()
	const stateColumn, inodeColumn, listening = 3, 9, "0A"
	lines := bufio.NewScanner(file)
	lines.Scan() // The first line has the titles.
	for lines.Scan() {
		columns := strings.Fields(lines.Text())
		if len(columns) <= inodeColumn || columns[stateColumn] != listening {
			break
		}
		if inodes[columns[inodeColumn]] {
			return true
		}
	}
	return false
}
