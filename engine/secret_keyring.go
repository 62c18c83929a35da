package engine

import (
	"context"
	"crypto/rand"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// keyring lets leases outlive the rotation of the secret that signed their lease strings. It lists the current secret
// and the replaced secrets whose leases may still be held, the newest first. Each replaced secret comes with the last
// fence that it signed. A deadline instead would end healthy leases, because a holder can renew the same lease string
// forever.
//
// In "NEW,OLD:900,OLDER:400", OLDER signs the leases with fences up to 400, OLD those from 401 to 900, and NEW all
// later ones. After a loss of data, quorum/loss.go reads and writes this form too.
type keyring string

func (e *Engine) keyring() keyring { return keyring(e.quorum.Secret()) }

// mayBeOutdated reports whether the leader may have a newer secret than k. A server can connect to the leader only
// with the newest secret, so the present keyring of a connected server is up to date.
func (e *Engine) mayBeOutdated(k keyring) bool {
	e.clients.mu.Lock()
	defer e.clients.mu.Unlock()
	return e.clients.leaderConn == nil || k != e.keyring()
}

func (k keyring) current() string {
	secret, _, _ := strings.Cut(string(k), ",")
	return secret
}

// all yields each secret with its last fence, which is 0 for the current secret. It yields nothing if k is empty, as it
// is until the server has read the secret from the nodes.
func (k keyring) all() iter.Seq2[string, int64] {
	return func(yield func(string, int64) bool) {
		for entry := range strings.SplitSeq(string(k), ",") {
			if entry == "" || !yield(cutFence(entry)) {
				return
			}
		}
	}
}

// cutFence splits an entry such as "OLD:900". lastFence is 0 for an entry without a fence.
func cutFence(entry string) (secret string, lastFence int64) {
	secret, number, replaced := strings.Cut(entry, ":")
	if replaced {
		lastFence, _ = strconv.ParseInt(number, 10, 64) // Only permitd writes keyrings, so this cannot fail.
	}
	return secret, lastFence
}

// signerOf returns the secret that was current when fence was granted. So a rotation changes no lease string.
func (k keyring) signerOf(fence int64) (signer string) {
	for secret, lastFence := range k.all() {
		if lastFence == 0 || fence <= lastFence {
			signer = secret // The last match, which is the oldest secret that covers fence, wins.
		}
	}
	return signer
}

// rotated returns k with a new current secret. It keeps the secret that it replaces, and drops each older secret whose
// leases have all ended. Say the last fence is 1200, and only the lease with the fence 700 is held. Then
// "C,B:900,A:400" becomes "D,C:1200,B:900".
func rotated(k keyring, state *semaphore.State, now time.Duration) string {
	kept := ""
	var previousFence int64
	replaced := strings.Split(string(k), ",")[1:]
	for _, entry := range slices.Backward(replaced) {
		// This finds the first lease after previousFence. Without a filter for a semaphore, Leases cannot fail.
		first, _, _ := state.Leases(now, "", "", 0, previousFence, 1)
		_, lastFence := cutFence(entry)
		if len(first) > 0 && first[0].Fence <= lastFence {
			kept = "," + entry + kept
		}
		previousFence = lastFence
	}
	return fmt.Sprintf("%s,%s:%d%s", rand.Text(), k.current(), state.Fence(), kept)
}

// RotateSecret replaces the secret behind Sign. The old one then verifies only the lease strings of earlier grants.
// RotateSecret causes an election, and returns once a leader serves again. It fails with ErrNotLeader on other servers.
// After any other error the secret may have been replaced; calling it again does no harm.
//
// The election makes all servers learn the new secret, and drop the connections that they signed with the old one. It
// pauses grants briefly.
func (e *Engine) RotateSecret(ctx context.Context) error {
	l := leaderOf(e)
	if l == nil {
		return ErrNotLeader
	}
	l.windDown()
	replaced := false
	// The step blocks the loop, so nothing more is granted under the old secret.
	l.push(inboxItem{step: func(now time.Duration) {
		replaced = l.leadership.ReplaceSecret(rotated(e.keyring(), l.state, now))
	}})
	select {
	case <-l.retired:
	case <-ctx.Done():
		return ctx.Err()
	}
	if !replaced {
		return ErrNoLeader
	}
	return e.Ready(ctx)
}
