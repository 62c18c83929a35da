package quorum_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// Some rules apply only after a sequence of faults that TestSimulationOfDataLoss would hardly draw one by one. An
// episode is such a sequence, with random choices. The simulation's checker judges each leadership during it.

var episodes = []func(*lossRun){
	(*lossRun).loseDataInALongOutage,
	(*lossRun).lingerAfterGoodbye,
	(*lossRun).giveUpANode,
	(*lossRun).hideALeader,
	(*lossRun).loseDataDuringARead,
}

// longOutage is safely above the two minutes after which no pause may be skipped.
const longOutage = 130 * time.Second

// lossRun is one run of TestSimulationOfDataLoss.
type lossRun struct {
	*lossChecker
	cluster  *cluster
	running  []*watchedServer
	allNodes []int
	random   *rand.Rand
}

func (r *lossRun) sleepBetween(least, most time.Duration) {
	time.Sleep(least + time.Duration(r.random.Int64N(int64(most-least))))
}

// leader returns the index of a server that leads, or -1.
func (r *lossRun) leader() int {
	return slices.IndexFunc(r.running, func(w *watchedServer) bool { return w.isLeader() })
}

func (r *lossRun) startNew() *watchedServer {
	return r.start(r.cluster, fmt.Sprint("new", len(r.servers)), r.random.Uint64(), 0)
}

func (r *lossRun) crash(w *watchedServer) {
	r.setReachable(w, cutOff, r.allNodes...)
	w.Close()
}

func (r *lossRun) setReachableForAll(reaches bool, nodes ...int) {
	for _, w := range r.running {
		r.setReachable(w, reaches, nodes...)
	}
}

func (r *lossRun) emptyAllNodes() {
	r.clearOwedPause("all nodes are emptied")
	for _, node := range r.cluster.nodes {
		node.Forget()
	}
}

// heal ends all faults, after which each server must find a leader.
func (r *lossRun) heal() {
	r.setReachableForAll(reachable, r.allNodes...)
	time.Sleep(15 * time.Second)
	for _, w := range r.running {
		if leader, _ := w.Leader(); leader.ID == "" {
			r.t.Errorf("%s knows no leader after the faults: %v", w.name, w.Nodes())
		}
	}
}

// stopLeaderCleanly replaces the leader as a deploy does. It often deposes a leader first, which then sees its
// successor stop.
func (r *lossRun) stopLeaderCleanly() {
	if i := r.leader(); i >= 0 && r.random.IntN(3) > 0 {
		r.setReachable(r.running[i], cutOff, r.allNodes...)
		r.sleepBetween(1500*time.Millisecond, 4500*time.Millisecond)
		r.setReachable(r.running[i], reachable, r.allNodes...)
		r.sleepBetween(0, 1500*time.Millisecond)
	}
	if i := r.leader(); i >= 0 {
		r.mu.Lock()
		r.note("%s stops cleanly", r.running[i].name)
		r.running[i].reachesQuorumSince = time.Time{}
		r.mu.Unlock()
		r.running[i].Close()
		r.running[i] = r.startNew()
	}
}

func (r *lossRun) loseDataInALongOutage() {
	r.setReachableForAll(cutOff, r.allNodes...)
	time.Sleep(longOutage)
	r.emptyAllNodes()
}

// lingerAfterGoodbye leaves a follower that has said goodbye alone with the nodes, before it stops.
func (r *lossRun) lingerAfterGoodbye() {
	follower := r.startNew()
	defer r.crash(follower)
	r.sleepBetween(time.Second, 3*time.Second)
	r.sayGoodbye(follower)
	r.setReachableForAll(cutOff, r.allNodes...)
	r.sleepBetween(3*time.Second, 6*time.Second)
}

// giveUpANode has an operator give up a dead node after a loss, at any server. The first command fails, because its
// server reaches only one node. No cold start may rely on that command later.
func (r *lossRun) giveUpANode() {
	if len(r.allNodes) == 1 {
		return
	}
	dead, alive := r.allNodes[0], r.allNodes[1:]
	giveUp := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(r.t.Context(), timeout)
		defer cancel()
		return oneOf(r.random, r.running...).Recover(ctx, []string{r.cluster.nodes[dead].Name()})
	}
	r.setReachableForAll(cutOff, r.allNodes...)
	r.emptyAllNodes()
	r.setReachableForAll(reachable, alive[0])
	time.Sleep(5 * time.Second)
	if giveUp(time.Second) == nil {
		r.t.Error("a recovery on a minority of the nodes succeeded, want an error")
	}
	r.sleepBetween(5*time.Second, 8*time.Second)
	r.setReachableForAll(reachable, alive...)
	time.Sleep(8 * time.Second)

	r.mu.Lock()
	r.givenUpUntil = time.Now().Add(time.Minute)
	r.mu.Unlock()
	if err := giveUp(time.Minute); err != nil {
		r.t.Errorf("the recovery failed with %v, want a leader", err)
	}
}

// hideALeader has a new server lead while all others are cut off. Its grants are lost, and the former leader may skip
// the pause. The new server comes back only to say goodbye.
func (r *lossRun) hideALeader() {
	time.Sleep(time.Minute) // The leader forgets the servers that have crashed.
	r.setReachableForAll(cutOff, r.allNodes...)
	hidden := r.startNew()
	defer r.crash(hidden)
	r.sleepBetween(3*time.Second, 6*time.Second)
	r.setReachable(hidden, cutOff, r.allNodes...)
	r.emptyAllNodes()
	r.heal()
	r.setReachable(hidden, reachable, r.allNodes...)
	r.sleepBetween(300*time.Millisecond, time.Second)
	r.sayGoodbye(hidden)
}

// loseDataDuringARead deletes a key on the node from which the next leader reads the state.
func (r *lossRun) loseDataDuringARead() {
	r.beforeRead.Store(new(func(node string) {
		r.clearOwedPause(node + " loses a key during a read")
		r.cluster.subset(node).nodes[0].DeleteKey("checksum")
	}))
	r.stopLeaderCleanly()
}
