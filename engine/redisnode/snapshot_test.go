package redisnode_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// savesByDefault has Redis's own settings for snapshots, which redistest turns off.
var savesByDefault = []string{"--save", "3600 1 300 100 60 10000"}

var (
	withoutBGSAVE = []string{"--user", "default", "on", "nopass", "~*", "+@all", "-bgsave"}
	// slowSaves makes a save take half an hour for each key.
	slowSaves = []string{"--rdb-key-save-delay", "2000000000"}
)

// spendAndStop lets a permitd server store a charge, and stop cleanly.
func spendAndStop(t *testing.T, server *redistest.Server) {
	t.Helper()
	r := startPermitd(t, server)
	commit(t, r.awaitLeadership(t), map[string]string{"spent": "600"})
	r.Close()
}

func expectBudgetsKept(t *testing.T, leadership *quorum.Leadership, want bool) {
	t.Helper()
	if got := leadership.State()[quorum.KeyIncomplete] == ""; got != want {
		t.Errorf("the budgets are kept: %t, want %t", got, want)
	}
}

func awaitEndOfWait(t *testing.T, leadership *quorum.Leadership) {
	t.Helper()
	testenv.AwaitEqual(t, "quotas may be charged", true, func() bool { return leadership.AwaitsSave() == nil })
}

func expectSaves(t *testing.T, server *redistest.Server, want int) {
	t.Helper()
	if info := fmt.Sprint(server.Do("INFO", "persistence")); !strings.Contains(info, fmt.Sprintf("rdb_saves:%d\r", want)) {
		t.Errorf("got this INFO, want %d saves in it:\n%s", want, info)
	}
}

func TestWhichRedisKeepsTheBudgetsInACleanRebootAndIsMadeToSave(t *testing.T) {
	for _, c := range []struct {
		name      string
		args      []string
		afterBoot []any // afterBoot is a command that a boot script sends.
		wantKept  bool
		wantSaves int
	}{
		{name: "a default Redis", wantKept: true, wantSaves: 1},
		{name: "an append-only file", args: []string{"--appendonly", "yes"}, wantKept: true},
		{name: "no fsync", args: []string{"--appendonly", "yes", "--appendfsync", "no"}},
		{name: "an append-only file that is not loaded", afterBoot: []any{"CONFIG", "SET", "appendonly", "yes"}},
		{name: "no right to save", args: withoutBGSAVE},
		{name: "a disabled command", args: []string{"--rename-command", "BGSAVE", ""}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			server := redistest.Start(t, append(c.args, savesByDefault...)...)
			spendAndStop(t, server)
			server.Stop()
			server.Restart()
			if c.afterBoot != nil {
				server.Do(c.afterBoot...)
			}

			leadership := startPermitd(t, server).awaitLeadership(t)

			expectBudgetsKept(t, leadership, c.wantKept)
			if until := leadership.LimitsPauseUntil(); until != 0 {
				t.Errorf("limits rest until %v, want no limits pause after a clean stop", until)
			}
			awaitEndOfWait(t, leadership)
			expectSaves(t, server, c.wantSaves)
		})
	}
}

func TestARebootOfAPrimaryWithAReplicaKeepsNoBudget(t *testing.T) {
	t.Parallel()
	primary, _ := startReplicated(t)
	spendAndStop(t, primary)
	primary.Await("rdb_bgsave_in_progress:0", "INFO") // The copy for the replica counts as a save.
	primary.Do("SAVE")
	primary.Restart()

	leadership := startPermitd(t, primary).awaitLeadership(t)

	expectBudgetsKept(t, leadership, false)
	if leadership.AwaitsSave() != nil {
		t.Error("quotas wait for a save, want no wait where no stop is trusted")
	}
}

func TestAPowerCutAfterACleanRebootEmptiesTheBudgetsAndPausesLimits(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t, savesByDefault...)
	spendAndStop(t, server)
	server.Stop()
	server.Restart()
	second := startPermitd(t, server)
	leadership := second.awaitLeadership(t)
	awaitEndOfWait(t, leadership)
	commit(t, leadership, map[string]string{"spent": "1000", quorum.KeyLongest: "30000"})

	server.Kill()
	second.Close()
	server.Restart()

	leadership = startPermitd(t, server).awaitLeadership(t)
	expectBudgetsKept(t, leadership, false)
	if leadership.RecoveryPauseUntil() != 0 || leadership.LimitsPauseUntil() < 30*time.Second {
		t.Errorf("got a pause until %v and a limits pause until %v, want only a limits pause of 30s",
			leadership.RecoveryPauseUntil(), leadership.LimitsPauseUntil())
	}
}

// An operator has switched appendonly on, but not in Redis's file of settings. No leader replaces the snapshot of a Redis
// with an append-only file. After a power cut, Redis loads that snapshot, and looks like a default Redis.
func TestAStopUnderAnAppendOnlyFileKeepsNoBudgetIfRedisLoadsItsSnapshot(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t, savesByDefault...)
	server.Do("CONFIG", "SET", "appendonly", "yes")
	awaitRewrite(server)
	spendAndStop(t, server)
	server.Do("SAVE")
	second := startPermitd(t, server)
	leadership := second.awaitLeadership(t)
	awaitEndOfWait(t, leadership)
	commit(t, leadership, map[string]string{"spent": "1000"})

	server.Kill()
	second.Close()
	server.Restart()

	expectBudgetsKept(t, startPermitd(t, server).awaitLeadership(t), false)
}

// A server connects before a boot script switches appendonly on. Redis has loaded its snapshot all the same.
func TestARedisThatGetsAppendOnlyUnderAnOpenConnectionAttestsNoStop(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	conn := connect(t, nodeAt(t, server.Addr))
	mustRecord(t, conn)

	server.Do("CONFIG", "SET", "appendonly", "yes")

	for poll := range 2 {
		if mustRecord(t, conn).AttestsStop {
			t.Errorf("poll %d attests a stop, want no trust in a Redis that has started without its append-only file", poll)
		}
	}
}

func TestARestartOfTheServerAloneMakesRedisSaveOnlyIfItHasSavedTheStop(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t, savesByDefault...)
	server.Do("SAVE")
	spendAndStop(t, server)

	second := startPermitd(t, server)
	awaitEndOfWait(t, second.awaitLeadership(t))
	expectSaves(t, server, 1)

	second.Close()
	server.Do("SAVE")
	awaitEndOfWait(t, startPermitd(t, server).awaitLeadership(t))
	expectSaves(t, server, 3)
}

// connectAsSaver connects to a Redis. step polls it, and takes one step towards a new snapshot.
func connectAsSaver(t *testing.T, server *redistest.Server) (step func() (done bool, err error)) {
	conn := connect(t, nodeAt(t, server.Addr))
	return func() (bool, error) {
		mustRecord(t, conn)
		return conn.(quorum.Saver).Save(t.Context(), 7)
	}
}

func TestASaveIsNotDoneWhileItRuns(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t, slowSaves...)
	server.Do("SAVE")
	server.Do("SET", "slow", "key")
	t.Cleanup(func() { server.Do("FLUSHALL") }) // This ends Redis's child process.
	step := connectAsSaver(t, server)

	for range 3 {
		if done, err := step(); done || err != nil {
			t.Fatalf("got done %t and the error %v, want the save to go on", done, err)
		}
	}
	expectSaves(t, server, 2)
}

func TestASaveThatFailsIsReportedAndTriedAgain(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	server.Do("SAVE")
	snapshot := filepath.Join(server.Dir, "dump.rdb")
	testenv.NoError(t, os.Remove(snapshot))
	testenv.NoError(t, os.Mkdir(snapshot, 0o700)) // Redis cannot rename its new file to that of a folder.
	step := connectAsSaver(t, server)
	awaitResult := func() error {
		return testenv.Await(t, "the save ends", func() (error, bool) {
			done, err := step()
			return err, done || err != nil
		})
	}

	assertErrorContains(t, "the first save", awaitResult(), quorum.ErrNotSaved.Error())
	testenv.NoError(t, os.Remove(snapshot))
	testenv.NoError(t, awaitResult())
}

func TestARedisWithoutSnapshotsIsNotMadeToSave(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)

	if done, err := connectAsSaver(t, server)(); !done || err != nil {
		t.Errorf("got done %t and the error %v, want nothing to do", done, err)
	}
	expectSaves(t, server, 0)
}

func (r *permitdServer) awaitLeadership(t *testing.T) *quorum.Leadership {
	t.Helper()
	return testenv.Receive(t, "a leadership", r.leaderships)
}

// The append-only file of a replica can lag, and no leader knows by how much.
func TestAPrimaryWithAReplicaAttestsNoStopDespiteItsAppendOnlyFile(t *testing.T) {
	t.Parallel()
	primary := redistest.Start(t, "--appendonly", "yes")
	attests := func() bool { return mustRecord(t, connect(t, nodeAt(t, primary.Addr))).AttestsStop }
	if !attests() {
		t.Error("without a replica, Redis attests no stop, want it to")
	}

	redistest.Start(t, "--replicaof", "127.0.0.1", primary.Port()).Await("master_link_status:up", "INFO")

	if attests() {
		t.Error("with a replica, Redis attests a stop, want it not to")
	}
}
