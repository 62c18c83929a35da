package redisnode

import (
	"cmp"
	"fmt"
	"slices"
)

// This file judges whether a Redis is durable, which means that every write is on disk before it is answered.

// keepsData reports whether Redis keeps its data in a restart. declared is quorum.Cluster.Durable, which stands in
// for the settings, but does not count against replication or early answers. An operator whose Redis has I/O threads
// declares appendfsync always truthfully, and still loses writes. One whose Redis visibly flushes less often overrides
// permitd on purpose, perhaps for a clean restart, and so gets only a warning.
func (s serverInfo) keepsData(declared bool) bool {
	return (declared || s.whyNoFlush() == "") && !s.replicated() && !s.answersEarly()
}

// keptData reports whether this process can have all that a durable Redis had before it was restarted.
func (s serverInfo) keptData(declared bool) bool {
	if s.switchedOn { // rule: a Redis that started without its append-only file has lost data
		return false
	}
	return s.keepsData(declared)
}

const (
	seeSwitchingOn    = "see /docs/redis#switching-appendonly-on"
	switchedOnWarning = "it seems to have started without appendonly, so it may have loaded an old snapshot: " +
		seeSwitchingOn
)

// judgeAppendOnly finds out for a new connection whether appendonly was switched on while Redis ran. Redis chooses its
// file at the start, so it has then loaded a snapshot, although it now looks durable. commandStats is that part of INFO.
//
// Redis does not show this, but the switch leaves two signs: a call of CONFIG SET, and a rewrite of the append-only
// file. Either alone is common on a durable Redis. CONFIG RESETSTAT erases the first sign, and so stands in for it. A
// durable Redis can show both signs if no server has reached it for long. That costs a needless recovery, which is the
// safe error.
func (s *serverInfo) judgeAppendOnly(commandStats map[string]string) {
	wasConfigured := commandStats["cmdstat_config|set"] != "" || commandStats["cmdstat_config|resetstat"] != ""
	hasRewritten := cmp.Or(s.info["aof_last_rewrite_time_sec"], "-1") != "-1"
	s.switchedOn = s.info["aof_enabled"] == "1" && wasConfigured && (hasRewritten || s.isRewriting())
	s.firstFilePending = s.switchedOn && s.isRewriting() && s.info["aof_base_size"] == "0"
}

// followAppendOnly is judgeAppendOnly for a poll, which knows from the poll before it whether appendonly was off.
func (s *serverInfo) followAppendOnly(before serverInfo) {
	wasOff := before.info["aof_enabled"] != "1"
	s.switchedOn = before.switchedOn
	if wasOff && s.info["aof_enabled"] == "1" { // rule: a poll notices that appendonly was switched on
		s.switchedOn = true
	}
	s.firstFilePending = (wasOff || before.firstFilePending) && s.isRewriting()
}

// isRewriting reports whether Redis is writing a new append-only file, or is about to, as after a first file
// has failed.
func (s serverInfo) isRewriting() bool {
	return s.info["aof_rewrite_in_progress"] == "1" || s.info["aof_rewrite_scheduled"] == "1"
}

// durabilityNote says why Redis is not durable, or that its settings contradict declared. Otherwise it returns "".
func (s serverInfo) durabilityNote(declared bool) string {
	const notDurable = "it does not count as durable, because "
	advice := ""
	if s.info["aof_enabled"] != "1" {
		advice = "; switch it on with CONFIG SET first, or Redis restarts empty: " + seeSwitchingOn
	}
	switch why := s.whyNoFlush(); {
	case s.replicated():
		return notDurable + "it uses or has used replication"
	case s.answersEarly():
		return notDurable + "its io-threads is above 1"
	case why == "", declared && why == settingsUnknown:
		return ""
	case declared:
		return "it is declared durable, but " + why + ", so a crash can lose leases unnoticed" + advice
	default:
		return notDurable + why + advice
	}
}

// settingsUnknown is the reason for a Redis that has an append-only file, but does not show when it flushes that file.
const settingsUnknown = "CONFIG GET does not show its appendfsync"

// whyNoFlush returns why Redis's settings do not make it flush each write, or "" if they do.
func (s serverInfo) whyNoFlush() string {
	switch {
	case s.info["aof_enabled"] != "1":
		return "its appendonly is not yes"
	case s.firstFilePending:
		return "its first append-only file is not complete yet"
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
