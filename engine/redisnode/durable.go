package redisnode

import (
	"cmp"
	"fmt"
	"slices"
)

// This file judges whether a server is durable, which means that every write is on disk before it is answered.

// durability is what a server shows of how it keeps its data in a restart.
type durability struct {
	// flushes says that the server's settings are known, and make it flush each write.
	flushes bool
	// distrusted says that a restart can lose writes, whatever those settings or the operator say.
	distrusted bool
}

func (s serverInfo) durability() durability {
	return durability{flushes: s.whyNoFlush() == "", distrusted: s.replicated() || s.answersEarly()}
}

// keepsData reports whether the node keeps its data in a restart. declared is quorum.Cluster.Durable.
func (d durability) keepsData(declared bool) bool { return (d.flushes || declared) && !d.distrusted }

// settingsUnknown is the reason for a server that has an append-only file, but does not show when it flushes that file.
const settingsUnknown = "CONFIG GET does not show its appendfsync"

// whyNoFlush returns why the server's settings do not make it flush each write, or "" if they do.
func (s serverInfo) whyNoFlush() string {
	switch {
	case s.info["aof_enabled"] != "1":
		return "its appendonly is not yes"
	case s.config["appendfsync"] == "":
		return settingsUnknown
	case s.config["appendfsync"] != "always":
		return "its appendfsync is " + s.config["appendfsync"]
	case s.config["no-appendfsync-on-rewrite"] != "no":
		return "its no-appendfsync-on-rewrite is not no"
	}
	return ""
}

// answersEarly reports whether the server has I/O threads that can send an answer before the write is flushed. Those of
// Redis up to 8.0 and of Valkey up to 9.0 wait for the flush; engine/RATIONALE.md has the sources.
func (s serverInfo) answersEarly() bool {
	// If CONFIG GET is blocked, INFO still has a line for each thread. The second name is Valkey's.
	hasThreads := cmp.Or(s.config["io-threads"], "1") != "1" ||
		s.info["io_thread_1"] != "" || s.info["used_active_time_io_thread_1"] != ""
	if version := s.info["valkey_version"]; version != "" {
		return hasThreads && isAfter(version, 9, 0)
	}
	return hasThreads && isAfter(s.info["redis_version"], 8, 0)
}

// isAfter reports whether a version such as "8.2.1" is of a later series than major.minor. A malformed version is.
func isAfter(version string, major, minor int) bool {
	var itsMajor, itsMinor int
	_, err := fmt.Sscanf(version, "%d.%d", &itsMajor, &itsMinor)
	return err != nil || slices.Compare([]int{itsMajor, itsMinor}, []int{major, minor}) > 0
}
