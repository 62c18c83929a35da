package policies

import (
	"fmt"
	"io/fs"
	"math"
	"regexp"
	"strings"
	"time"

	"github.com/tetratelabs/wazero/api"

	"github.com/permitd/permitd/engine/semaphore"
)

// This file tells a module the time. Each clock shows the time of the request and stands still during the call, so that
// a replay of a logged request gets the same answer.

const (
	// unknownZone is what utc_offset returns for a time zone that this server lacks.
	unknownZone = math.MinInt32
	zoneNameMax = 64
)

// startTime is what WASI's wall clock shows while an instance starts, when there is no request yet.
var startTime = time.Date(2022, time.January, 1, 0, 0, 0, 0, time.UTC)

// nowMS is the host function now_ms().
func nowMS(c *call, _ api.Memory, stack []uint64) {
	now := c.now
	if c.zone != nil {
		_, seconds := time.UnixMilli(now).In(c.zone).Zone()
		now += 1000 * int64(seconds)
	}
	stack[0] = uint64(now)
}

// wallTime is WASI's wall clock.
func (c *call) wallTime() (seconds int64, nanoseconds int32) {
	now := startTime
	if c.phase == evaluating {
		now = time.UnixMilli(c.now)
	}
	return now.Unix(), int32(now.Nanosecond())
}

// utcOffset is the host function utc_offset(zone, len, unix_ms).
func utcOffset(c *call, memory api.Memory, stack []uint64) {
	name := c.memoryAt(memory, stack[0], stack[1])
	at := time.UnixMilli(int64(stack[2]))
	seconds := unknownZone
	if zone := findZone(name); zone != nil {
		_, seconds = at.In(zone).Zone()
	}
	stack[0] = i32(seconds)
}

// findZone returns a time zone that quotas know, or nil. It refuses spellings such as Europe//Paris, with which a
// module could fill the cache of zones.
func findZone(name []byte) *time.Location {
	if len(name) > zoneNameMax || !fs.ValidPath(string(name)) {
		return nil
	}
	return semaphore.ZoneOf(string(name))
}

// offsetZone matches the zones such as Etc/GMT+2, whose names have the sign of POSIX.
var offsetZone = regexp.MustCompile(`^Etc/GMT[+-][1-9]\d?$`)

// ZoneWarning says how the name of a time zone misleads: EST is not the time of New York in summer, and Etc/GMT+2 is two
// hours behind UTC. It returns "" for any other name, also for one that is unknown.
func ZoneWarning(name string) string {
	var why string
	switch {
	case name == "EST" || name == "MST" || name == "HST":
		why = " all year, without daylight saving time; for local time, name your city, as in America/New_York"
	case offsetZone.MatchString(name):
		why = ", because such names have the opposite sign; for local time, name your city, as in Europe/Paris"
	}
	if why == "" || semaphore.ZoneOf(name) == nil {
		return ""
	}
	return name + " is UTC" + time.Now().In(semaphore.ZoneOf(name)).Format("-07:00") + why
}

// isHours reports whether sum is the SHA-256 of the module of builtin:hours.
func isHours(sum string) bool { return builtins["builtin:hours"].record.has(sum) }

// cutZone takes the line "zone NAME" out of a configuration of builtin:hours. The module does not know that line, and
// gets the zone's local time from now_ms instead. RATIONALE.md says why. zone is nil if there is no such line.
func cutZone(config string) (rest string, zone *time.Location, _ error) {
	lines := strings.Split(config, "\n")
	hasUTC := false
	for i, line := range lines {
		words := strings.FieldsFunc(line, isSpace)
		if len(words) == 0 || (words[0] != "zone" && words[0] != "utc") {
			continue
		}
		where := fmt.Sprintf("line %d: %s", i+1, printable([]byte(strings.Join(words, " ")), 2*zoneNameMax))
		if words[0] == "utc" {
			hasUTC = true
		} else {
			zone = findZone([]byte(strings.Join(words[1:], " ")))
			if zone == nil {
				return "", nil, fmt.Errorf("%s; expected a time zone such as: zone Europe/Paris", where)
			}
			lines[i] = "" // The module's errors keep their line numbers.
		}
		if hasUTC && zone != nil {
			return "", nil, fmt.Errorf("%s; expected either zone or utc, not both", where)
		}
	}
	return strings.Join(lines, "\n"), zone, nil
}

// suggestZone corrects the example lines with which builtin:hours refuses a configuration. The module knows only utc,
// which is an hour wrong all summer for somebody who tried "timezone Europe/Paris".
func suggestZone(logs []LogLine) {
	for i := range logs {
		logs[i].Text = strings.Replace(logs[i].Text, ", utc +60, outside deny", ", zone Europe/Paris, outside deny", 1)
	}
}
