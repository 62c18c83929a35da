package server

import (
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

func TestAFreezeThroughAFollowerSurvivesAFailover(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	leader, others := awaitLeader(t, serveReplicas(t, 2))
	s := others[0]
	const template = "/v1/templates/d*"
	s.expectStatus(201, "PUT", template, "limit=1")
	s.expectStatus(201, "PUT", db, "limit=3&hold_max=1h")

	warned := s.expectStatus(200, "PATCH", template, "paused=true&pause_reason=freeze")
	paused := s.expectStatus(200, "POST", template+"/pause-all", "")
	failOver(t, leader, s)
	s.expectStatus(423, "POST", db+"/acquire", "wait=0")
	resumed := s.expectStatus(200, "POST", template+"/resume-all", "")

	assertContains(t, warned, `"warnings":["still granting under d*: db;`)
	assertContains(t, paused, `"changed":[{"semaphore":"db"}]`, `"complete":true`)
	assertContains(t, resumed, `{"semaphore":"db","ended":{"by":"anonymous"`, `"reason":"freeze"`)
	assertContains(t, s.expectStatus(200, "GET", db, ""), `"limit":3`, `"hold_max":"1h"`, `"paused":false`)
}
