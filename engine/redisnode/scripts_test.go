package redisnode_test

import (
	"errors"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// These tests are for the conditions of the Lua scripts that only Redis has. Package nodetest has the others.
//
// A node is "intact" if it has lost no data, and is "out" otherwise. Only a node that
// is out keeps the reports of what permitd servers saw. A reload collects a new state with Put, and installs it
// with End. connectAndLoad gets the vote and reloads an empty state. node.go explains the fields that begin with a dot.

func TestAReloadDoesNotEndAfterSomebodyChangedItsKeys(t *testing.T) {
	for name, command := range map[string][]any{
		"an entry of the reload is deleted":  {"HDEL", "permitd:reload", "a"},
		"an entry is added to the reload":    {"HSET", "permitd:reload", "b", "1"},
		"the state is deleted with the vote": {"DEL", "permitd:state"},
	} {
		t.Run(name, func(t *testing.T) {
			server := redistest.Start(t)
			conn, vote, last := connectAndLoad(t, nodeAt(t, server.Addr))
			testenv.NoError(t, conn.Put(t.Context(), vote, 0, []quorum.Entry{{Key: "a", Value: "1"}}))
			testenv.NoError(t, adminClient(t, server).Do(t.Context(), command...).Err())

			err := conn.End(t.Context(), vote, 1, last)

			if !errors.Is(err, quorum.ErrRefused) {
				t.Errorf("got the error %v, want %v", err, quorum.ErrRefused)
			}
		})
	}
}

func TestAStateCountsAsNeverUsedUntilItHasAFence(t *testing.T) {
	server := redistest.Start(t)
	const addKeys = "for i = 1, ARGV[1] do redis.call('HSET', KEYS[1], 'other/' .. i, i) end"
	for _, c := range []struct {
		key       string
		otherKeys int
		want      bool
	}{
		{"leader", 0, true},
		{"s/db", 0, true},
		{"s/db", 5000, true},
		{"fence", 0, false},
		{"fence", 5000, false},
	} {
		server.Do("FLUSHALL")
		server.Do("HSET", "permitd:state", ".cluster", "a", c.key, "1")
		server.Do("EVAL", addKeys+" return 1", 1, "permitd:state", c.otherKeys)

		record, err := connect(t, nodeAt(t, server.Addr)).Record(t.Context())

		testenv.NoError(t, err)
		if record.NeverUsed != c.want {
			t.Errorf("%s and %d other keys: got NeverUsed=%v, want %v", c.key, c.otherKeys, record.NeverUsed, c.want)
		}
	}
}

// The operator declares the node durable only after a restart, in which it may have lost writes.
func TestADeclarationOfDurabilityDoesNotCoverAnEarlierRestart(t *testing.T) {
	for name, wantReport := range map[string]bool{"the vote comes first": false, "a report comes first": true} {
		t.Run(name, func(t *testing.T) {
			server := redistest.Start(t)
			n := nodeAt(t, server.Addr)
			connectAndLoad(t, n)
			server.Do("SAVE")
			server.Restart()
			conn := connect(t, n)

			report := quorum.Report{Seen: wantReport} // Without Seen, nothing is sent.
			testenv.NoError(t, conn.(quorum.Reporter).Report(t.Context(), report, true /* durable */))
			vote := quorum.Vote{Term: 2, ServerID: "me"}
			record, err := conn.RequestVote(t.Context(), vote, quorum.Cluster{Name: "a", Durable: true})

			testenv.NoError(t, err)
			if record.Intact {
				t.Error("got an intact node, want one that is out")
			}
			if record.Report.Seen != wantReport {
				t.Errorf("the node has a report: %t, want %t", record.Report.Seen, wantReport)
			}
		})
	}
}

// A node may have a stored .report, here with a TTL of 0 and the term 7, without the field .witnesses.
func TestANodeKeepsWitnessesBesideAReportThatHadNone(t *testing.T) {
	server := redistest.Start(t)
	server.Do("HSET", "permitd:state", ".report", "0 7", ".fields", "0")
	conn := connect(t, nodeAt(t, server.Addr))

	report := quorum.Report{Seen: true, WitnessTerm: 3, Witnesses: "a"}
	err := conn.(quorum.Reporter).Report(t.Context(), report, false /* durable */)

	testenv.NoError(t, err)
	want := quorum.Report{Seen: true, Term: 7, WitnessTerm: 3, Witnesses: "a"}
	if got := mustRecord(t, conn).Report; got != want {
		t.Errorf("got the report %+v, want %+v", got, want)
	}
}

// read.lua takes the vote, a cursor, the entries and bytes of a page, and optionally the size above which a full
// page omits a value. It returns whether the node is intact, the next cursor, and the page as keys and values.

func TestTheReadScriptOmitsOnlyLargeValuesFromAFullPage(t *testing.T) {
	// A hash of short entries is scanned at once, in the order of its keys' arrival. The page's 30 bytes are full at
	// "a long key". After that, only the value of "late" has more than 4 bytes.
	state := []string{".promised", "p", "early", "12345678", "a long key", "1234", "late", "12345", ".fields", "5"}
	const entries, bytes, smallValue = 100, 30, 4
	for name, test := range map[string]struct {
		args []any
		want []any
	}{
		"without a limit": {
			args: []any{"p", "0", entries, bytes},
			want: []any{".promised", "p", "early", "12345678", "a long key", "1234", "late", "12345", ".fields", "5"},
		},
		"with a limit": {
			args: []any{"p", "0", entries, bytes, smallValue},
			want: []any{".promised", "p", "early", "12345678", "a long key", "1234", "late", "", ".fields", "5"},
		},
		"with room for everything": {
			args: []any{"p", "0", entries, 1000, smallValue},
			want: []any{".promised", "p", "early", "12345678", "a long key", "1234", "late", "12345", ".fields", "5"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			client := adminClient(t, redistest.Start(t))
			testenv.NoError(t, client.HSet(t.Context(), "state", state).Err())

			answer, err := client.Eval(t.Context(), redisnode.ReadScript(), []string{"state"}, test.args...).Slice()

			testenv.NoError(t, err)
			if got := answer[2].([]any); !slices.Equal(got, test.want) {
				t.Errorf("got the page %q, want %q", got, test.want)
			}
		})
	}
}

// stateWithEntries returns the fields of a state that has the vote "p". With values of over 64 bytes, Redis scans it
// in several steps.
func stateWithEntries(entries, valueBytes int) map[string]string {
	state := map[string]string{".promised": "p"}
	for i := range entries {
		state[strconv.Itoa(i)] = strings.Repeat("x", valueBytes)
	}
	return state
}

func TestTheReadScriptEndsALaterPageWithTheState(t *testing.T) {
	const entries, valueBytes = 200, 100
	client := adminClient(t, redistest.Start(t))
	testenv.NoError(t, client.HSet(t.Context(), "state", stateWithEntries(entries, valueBytes)).Err())
	readPage := func(cursor string, pageEntries int) (next string, got int) {
		args := []any{"p", cursor, pageEntries, 1 << 20}
		answer, err := client.Eval(t.Context(), redisnode.ReadScript(), []string{"state"}, args...).Slice()
		testenv.NoError(t, err)
		return answer[1].(string), len(answer[2].([]any)) / 2
	}

	cursor, first := readPage("0", 1)
	cursor, rest := readPage(cursor, 10*entries)

	if cursor != "0" {
		t.Errorf("got the cursor %q after the last page, want 0", cursor)
	}
	if want := entries + 1; first+rest != want { // The vote is an entry too.
		t.Errorf("got pages of %d and %d entries, want %d in all", first, rest, want)
	}
}

func TestTheReadScriptEndsAPageSoonAfterItsBytes(t *testing.T) {
	const entries, valueBytes, pageBytes = 200, 100, 2000
	client := adminClient(t, redistest.Start(t))
	testenv.NoError(t, client.HSet(t.Context(), "state", stateWithEntries(entries, valueBytes)).Err())

	answer, err := client.Eval(t.Context(), redisnode.ReadScript(), []string{"state"},
		"p", "0", 1000, pageBytes).Slice()

	testenv.NoError(t, err)
	// The script scans about ten entries at a time, so a page has 20 to 35.
	if got := len(answer[2].([]any)) / 2; got > entries/2 {
		t.Errorf("got a page of %d entries, want about %d", got, pageBytes/valueBytes)
	}
}

// The empty cursor asks only for a check. The node is out because it lacks .fields.
func TestTheReadScriptReadsNoPageToCheckANodeThatIsOut(t *testing.T) {
	client := adminClient(t, redistest.Start(t))
	testenv.NoError(t, client.HSet(t.Context(), "state", ".promised", "p").Err())

	got, err := client.Eval(t.Context(), redisnode.ReadScript(), []string{"state"}, "p", "").Slice()

	testenv.NoError(t, err)
	if want := []any{int64(0)}; !reflect.DeepEqual(got, want) {
		t.Errorf("got the answer %v, want %v", got, want)
	}
}
