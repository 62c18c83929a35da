package server

import (
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	rules "github.com/permitd/permitd/engine/semaphore"
)

func TestEveryKindOfRefusalHasAWayOut(t *testing.T) {
	t.Parallel()
	// Each text of these kinds names its own way out, or the rule that the input has to follow.
	inTheText := []string{
		kindBadRequest, kindForbidden, kindOriginRefused, kindNotFound, kindMethodNotAllowed, kindWrongHost, kindInvalidDefinition,
		kindInvalidModule, kindNoPermit, kindTooManyRequests, kindInternal, kindDraining, kindTooManyConnections, fleetlockFull,
		"unknown_semaphore", "unknown_policy", "limit_mismatch", "semaphore_in_use", "too_many_policies", "upgrade_required", "lease_revoked",
		"weight_exceeds_limit", "key_reused", "nodes_full", "machine_busy", "definition_conflict", "not_needed", "bad_ticket",
	}
	for kind := range statuses {
		detail := problemOfEngine(&engine.Error{Kind: kind, Detail: "it failed"}).Detail
		if appended := strings.HasPrefix(detail, "it failed; "); appended == slices.Contains(inTheText, kind) {
			t.Errorf("%s says %q: it belongs either in waysOut or in the list above", kind, detail)
		}
	}
	for kind := range waysOut {
		if statuses[kind] == 0 {
			t.Errorf("waysOut has the unknown kind %s", kind)
		}
	}
}

func TestARequestThatGotNoPermitIsToldWhatWouldHelp(t *testing.T) {
	t.Parallel()
	for cause, want := range map[string]string{
		"": "permitd resize", rules.CausePermits: "permitd resize", rules.CauseReserved: "permitd why", rules.CauseBudget: "raise the budget",
		rules.CauseBackoff: "--backoff-max", rules.CauseShare: "--share-max", rules.CausePaused: "permitd resume",
		rules.CauseRecovering: "permitd nodes", rules.CauseRevoking: "wait that long",
	} {
		var r engine.Refusal
		r.Obstacle.Cause = cause
		if detail := noPermit(&r).Detail; !strings.Contains(detail, want) {
			t.Errorf("%q: %s", cause, detail)
		}
	}
}
