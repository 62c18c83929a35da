package compat

import (
	"cmp"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
)

// commandStep is a command line, a part of its output, and its exit code.
type commandStep struct {
	line, prints string
	code         int
}

// commandScripts has a script for each topic. A script begins with the semaphore db, whose limit is 1. MODULE
// stands for the file of a policy, and PERMITD for the binary.
var commandScripts = map[string][]commandStep{
	"policies": {
		{"policy put gold MODULE --dry-run", "sha256", 0},
		{"policy put gold MODULE", "evaluate", 0},
		{"policy ls", "ready", 0},
		{"policy shadow db gold", "db", 0},
		{"policy shadow db --none", "db", 0},
		{"policy bind db gold", "db", 0},
		{"policy bind db --none", "db", 0},
		{"policy rm gold --yes", "", 0},
	},
	"leases": {
		{"health", "", 0},
		{"nodes", "memory", 0},
		{"run db -- printenv PERMITD_SLOTS", "0", 0},
		{"acquire db --ttl 1h --holder nightly", ".", 0},
		{"run db --wait 0 -- true", "in use", 75},
		{"ps", "nightly", 0},
		{"resize db 7", "7", 0},
		{"ls", "db", 0},
		{"export", "limit: 7", 0},
		{"policy put gold MODULE", "sha256", 0},
		{"policy bind db gold", "db", 0},
		{"policy ls", "db", 0},
		{"get none", "none", 64},
	},
	"templates": {
		{"template put llm/* --slots a,b --budget tokens=100/24h", "llm/*", 0},
		{"run llm/x --cost tokens=80 -- printenv PERMITD_SLOT_NAME", "a", 0},
		{"acquire llm/x --cost tokens=80 --wait 0", "tokens", 75},
		{"get llm/x", "llm/*", 0},
		{"history llm/x", "tokens=80", 0},
		{"edit db 4 --share-by tenant --share-override acme=2", "db", 0},
		{"export", "rate: 100/24h", 0},
		{"upgrade status", "up to date", 0},
		{"template rm llm/* --yes", "", 0},
	},
	"quotas": {
		{"create api 5 --budget tokens=100/8760h --quota monthly=1k/month,counts=tokens", "api", 0},
		{"consume api --cost tokens=80", "", 0},
		{"consume api --cost tokens=80", "tokens", 75},
		{"refill api", "", 0},
		{"run api --cost tokens=80 --timeout 1m --release-on-disconnect -- printenv PERMITD_SLOTS", "0", 0},
		{"edit db 4 --share-by tenant --share-budget *:starts=100/1h", "db", 0},
		{"export", "per: month", 0},
	},
	"inspection": {
		{"create sms --rate 2/day", "requests=2/24h", 0},
		{"consume sms", "", 0},
		{"refill --all", "refilled sms", 0},
		{"pause db --reason disk", "paused", 0},
		{"get db", "disk", 0},
		{"queue db", "", 0},
		{"why", "", 0},
		{"policy put gold MODULE", "sha256", 0},
		{"policy versions gold", "active", 0},
		{"policy log gold", "", 0},
		{"rm sms --yes", "", 0},
	},
	"trials": {
		{"create sms --rate 1/day --observe-only", "observing", 0},
		{"consume sms", "", 0},
		{"consume sms", "", 0},
		{"why sms", "1 of 2 requests", 0},
		{"export", "observe_only: true", 0},
		{"edit sms --observe-only=false", "sms", 0},
		{"consume sms", "requests", 75},
		{"refill sms --common", "", 0},
		{"consume sms", "", 0},
		{"edit db 2 --disabled-slots +0", "db", 0},
		{"run db --key nightly -- printenv PERMITD_SLOTS", "1", 0},
	},
	"balances of tenants": {
		{"create api --share-by tenant --share-budget *:calls=100/8760h", "api", 0},
		{"consume api --attr tenant=acme --cost calls=75", "", 0},
		{"balances api", "25%", 0},
		{"balances api beta", "100%", 0},
		{"balances none", "none", 64},
		{"run db --kill-mode mixed -- printenv PERMITD_SLOTS", "0", 0},
		{"template put deploy/* 1 --max-waiters 7", "max_waiters", 0},
		{"why deploy/*", "", 0},
		{"policy put gold MODULE", "sha256", 0},
		{"events --json", "uploaded", 0},
	},
	"balances of a template": {
		{"template put api/* --budget calls=100/8760h", "api/*", 0},
		{"consume api/acme --cost calls=75", "", 0},
		{"balances api/*", "25%", 0},
		{"create sms 3 --rate 2/day", "sms", 0},
		{"resize sms none", "sms", 0},
		{"ls --headers Access-Secret:s3c", "sms", 0},
	},
	"a spent rate": {
		{"create sms --rate 1/300d", "sms", 0},
		{"consume sms", "", 0},
		{"consume sms --wait 0", `too little left in its budget "requests"`, 75},
	},
	"nested runs": {
		{"run db --keep-daemons -- printenv PERMITD_SLOTS", "0", 0},
		{"run db -- PERMITD run db --wait 0 -- true", "in use", 75},
		{"run db -- PERMITD run db --wait 0 --reentrant -- echo shared", "shared", 0},
	},
	"top-ups": {
		{"create api --quota tokens=100/month", "api", 0},
		{"topup api tokens 50", "150 of 150", 0},
		{"topup api tokens 50 --undo", "100 of 100", 0},
		{"policy put gold MODULE", "sha256", 0},
		{"policy bind db gold", "db", 0},
		{"policy shadow db gold --keep-settings", "db", 0},
	},
	"keys of top-ups and freezes": {
		{"create api --quota tokens=100/month", "api", 0},
		{"topup api tokens 50 --key invoice-1 --reason paid", "150 of 150", 0},
		{"topup api tokens 50 --key invoice-1 --reason paid", "150 of 150", 0},
		{"template put deploy/* 1", "deploy/*", 0},
		{"create deploy/web 2", "deploy/web", 0},
		{"pause deploy/* --all --reason freeze", "deploy/web", 0},
		{"run deploy/web --wait 0 -- true", "paused", 75},
		{"resume deploy/* --all", "deploy/web", 0},
	},
	"the holder in a refusal": {
		{"health --live", "", 0},
		{"acquire lock --limit 1 --holder ann --ttl 1h", "", 0},
		{"run lock --wait 0 -- true", "ann", 75},
	},
	"nodes and a name that exists": {
		{"nodes --json", `"servers"`, 0},
		{"run db --timeout 0 -- echo granted", "granted", 0},
		{"create db 2", "db", 78},
	},
	"a pause": {
		{"lock db", "permitd run", 64},
		{"pause db", "db", 0},
		{"run db --wait 0 -- true", "the semaphore is paused", 75},
		{"resume db", "db", 0},
	},
	"polling and lists of policies": {
		{"pause db", "db", 0},
		{"run db --key nightly --stay 1m --ttl 1h --wait 0 -- true", "paused", 75},
		{"resume db", "db", 0},
		{"run db --key nightly --stay 1m --ttl 1h --wait 0 -- echo collected", "collected", 0},
		{"policy put gold MODULE", "sha256", 0},
		{"policy bind db gold", "db", 0},
		{"policy put silver MODULE", "sha256", 0},
		{"policy bind db silver --add", "db", 0},
		{"export", "- name: silver", 0},
		{"policy bind db gold --remove", "db", 0},
	},
	"an uncollected lease": {
		{"pause db", "db", 0},
		{"why db", "permitd resume db", 0},
		{"run db --key nightly --stay 1m --ttl 1h --wait 0 -- true", "paused", 75},
		{"resume db", "db", 0},
		{"get db", "uncollected", 0},
	},
	"a resize": {
		{"acquire db --holder nightly --ttl 1h", "", 0},
		{"run db --wait 0 -- true", "nightly", 75},
		{"why db", "nightly", 0},
		{"resize db 2", "db", 0},
		{"run db --wait 0 -- echo granted", "granted", 0},
	},
	"costs": {
		{"create sms --rate 1000/24h", "sms", 0},
		{"consume sms=500", "you probably mean cost", 0},
		{"consume sms --cost requests=900", "", 0},
		{"consume sms --cost requests=900 --wait 0", "requests", 75},
	},
	"named rates": {
		{"consume sms --rate 1/300d", "", 0},
		{"consume sms --rate 1/300d", "requests", 75},
		{"run api --limit 2 --rate 5/300d,burst=1 -- echo granted", "granted", 0},
		{"acquire api --limit 2 --rate 5/300d,burst=1 --wait 0", "requests", 75},
	},
	"lists of rates, peeks and refills": {
		{"consume sms --rate 100/300d --rate 1/366d --peek", "", 0},
		{"consume sms --rate 100/300d --rate 1/366d", "", 0},
		{"consume sms --rate 100/300d;1/366d", "too little left", 75},
		{"consume sms --rate 100/300d;1/366d --refill", "", 0},
		{"consume sms --rate 100/300d;1/366d", "", 0},
	},
	"what requests add to a definition": {
		{"consume db --rate 1/300d", "", 0},
		{"consume db --rate 1/300d", "requests", 75},
		{"get db", "named_rate", 0},
		{"template put lock/* --rate 100/300d", "lock/*", 0},
		{"acquire lock/a --limit 1 --ttl 1h", "", 0},
		{"run lock/a --limit 1 --wait 0 -- true", "in use", 75},
	},
	"any one of several": {
		{"create spare 1", "spare", 0},
		{"acquire db spare --any --ttl 1h", "db", 0},
		{"run db spare --any -- printenv PERMITD_SEMAPHORE", "spare", 0},
		{"acquire spare --ttl 1h", "", 0},
		{"run db spare --any --wait 0 -- true", "in use", 75},
	},
	"a peek with a cost": {
		{"consume sms --rate 5/300d --cost requests=3", "", 0},
		{"consume sms --rate 5/300d --cost requests=3 --peek", "too little left", 75},
		{"consume sms --rate 5/300d --cost requests=2 --peek", "", 0},
	},
	"a late limit": {
		{"consume api --rate 100/300d", "", 0},
		{"acquire api --limit 1 --rate 100/300d --ttl 1h", "", 0},
		{"run api --wait 0 -- true", "in use", 75},
	},
	"a rate with a fraction": {
		{"create api --rate 1.5/s", "api", 0},
		{"get api", "1.5/1s", 0},
	},
	"refused pools": {
		{"create pool --slots= --rate 5/s", "must have a name", 64},
		{"template put key/* --rate 5/s", "key/*", 0},
		{"run key/* db --any -- true", "*", 64},
	},
	"undeclare": {
		{"get db", "defined_by", 0},
		{"undeclare db", "", 0},
		{"run db=2 --limit 2 --wait 0 -- echo granted", "granted", 0},
	},
}

// A cluster and its users' machines are upgraded at different times, so each command line meets the other's server.
func TestTheCommandsOfEachReleaseWorkAtTheOthersServer(t *testing.T) {
	t.Parallel()
	last := released.Last.NeedProgram(t)
	for topic, script := range commandScripts {
		t.Run(topic+" with the last release's commands", func(t *testing.T) { runCommands(t, script, last, current) })
		t.Run(topic+" with today's commands", func(t *testing.T) { runCommands(t, script, current, last) })
	}
}

func runCommands(t *testing.T, script []commandStep, program, serverProgram string) {
	t.Parallel()
	s := start(t, serverProgram, "--data=:memory:")
	s.expect(201, "PUT "+semaphores+"db", "limit=1")
	module := filepath.Join(released.Last.NeedSource(t), "policies/guests/c/gold.wasm")
	paths := map[string]string{"MODULE": module, "PERMITD": program}
	for _, step := range script {
		args := []string{"PERMITD_URL=" + s.url, program}
		for arg := range strings.FieldsSeq(step.line) {
			args = append(args, cmp.Or(paths[arg], arg))
		}
		if out := run(t, step.code, "env", args...); !strings.Contains(out, step.prints) {
			t.Errorf("permitd %s: no %q in\n%s", step.line, step.prints, out)
		}
	}
}

// An older server refuses fields that it does not know, and run sets some fields unasked.
func TestRunWorksAtTheLastReleasesServer(t *testing.T) {
	t.Parallel()
	s := start(t, released.Last.NeedProgram(t), "--data=:memory:")
	for _, flags := range []string{
		"", "--key nightly --holder anna --ttl 1m --priority 1 --attr tier=gold --cost tokens=1 --supersede main",
	} {
		run(t, 0, current, strings.Fields("run db --limit 1 --url "+s.url+" "+flags+" -- true")...)
		s.expect(200, "GET "+semaphores+"db", "").has(t, "status.in_use=0")
	}
}
