package server

import (
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

func TestAFreezeThroughAFollowerSurvivesAFailover(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	leader, others := leading(t, replicas(t, 2))
	s := others[0]
	const template = "/v1/templates/d*"
	s.answers(201, "PUT", template, "limit=1")
	s.answers(201, "PUT", db, "limit=3&hold_max=1h")

	warned := s.answers(200, "PATCH", template, "paused=true&pause_reason=freeze")
	paused := s.answers(200, "POST", template+"/pause-all", "")
	failOver(t, leader, s)
	s.answers(423, "POST", db+"/acquire", "wait=0")
	resumed := s.answers(200, "POST", template+"/resume-all", "")

	contains(t, warned, `"warnings":["still granting under d*: db;`)
	contains(t, paused, `"changed":[{"semaphore":"db"}]`, `"complete":true`)
	contains(t, resumed, `{"semaphore":"db","ended":{"by":"anonymous"`, `"reason":"freeze"`)
	contains(t, s.answers(200, "GET", db, ""), `"limit":3`, `"hold_max":"1h"`, `"paused":false`)
}
