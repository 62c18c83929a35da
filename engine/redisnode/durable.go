package redisnode

import (
	"cmp"
	"fmt"
	"slices"
)

// This file judges whether a Redis is durable, which means that every write is on disk before it is answered.

// keepsData reports whether Redis keeps its data in a restart. declared is quorum.Cluster.Durable, which stands in
// for the settings, but does not count against replication or early answers.
func (s serverInfo) keepsData(declared bool) bool {
	return (declared || s.whyNoFlush() == "") && !s.replicated() && !s.answersEarly()
}

// durabilityNote says why Redis is not durable, or that its settings contradict declared. Otherwise it returns "".
func (s serverInfo) durabilityNote(declared bool) string {
	const notDurable = "it does not count as durable, because "
	switch why := s.whyNoFlush(); {
	case s.replicated():
		return notDurable + "it uses or has used replication"
	case s.answersEarly():
		return notDurable + "its io-threads is above 1"
	case why == "", declared && why == settingsUnknown:
		return ""
	case declared:
		return "it is declared durable, but " + why + ", so a crash can lose leases unnoticed"
	default:
		return notDurable + why
	}
}

// settingsUnknown is the reason for a Redis that has an append-only file, but does not show when it flushes that file.
const settingsUnknown = "CONFIG GET does not show its appendfsync"

// whyNoFlush returns why Redis's settings do not make it flush each write, or "" if they do.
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

// answersEarly reports whether Redis has I/O threads that can send an answer before the write is flushed. Those of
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
