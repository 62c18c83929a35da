package tests

import "github.com/permitd/permitd/server/internal/apitest"

// Nearly every test uses these names of package apitest.
const (
	db   = apitest.DB
	ops  = apitest.Ops
	ci   = apitest.CI
	team = apitest.Team
	dba  = apitest.DBA
)

type message = apitest.Message
