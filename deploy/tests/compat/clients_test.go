package compat

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/cache"
	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

// Each program in testdata uses a released client, and fails unless the server behaves as that release did.
func TestReleasedGoClientsWork(t *testing.T) {
	eachRelease(t, releases, func(t *testing.T, r released.Release) {
		source, program := must(r.Source()), must(filepath.Abs("testdata/"+r.String()+"/main.go"))
		// The released server shows that the program expects the right things.
		for _, server := range withProgramOf(r) {
			url := start(t, server, "--data=:memory:").url
			module := filepath.Join(source, "policies/guests/c/gold.wasm")
			// Unlike go build, go run caches the program.
			compile(t, "go", "run", "-C", source, r.BuildFlag(), "-buildvcs=false", program, url, module)
		}
	})
}

func TestReleasedPythonAndJavaScriptClientsWork(t *testing.T) {
	const tools = "../../clients/.venv/bin/" // see make tools
	testenv.Need(t, tools+"python", tools+"node")
	writtenFor := []released.Release{released.V02, released.V04, released.V10}
	eachPairing(t, writtenFor, func(t *testing.T, p pairing, url string) {
		run(t, 0, tools+"python", "-B", p.program+"/client_test.py", url, p.source+"/deploy/clients/python")
		run(t, 0, tools+"node", p.program+"/client.test.mjs", url, p.source+"/web/static/permitd.js")
	})
}

func TestTheReleasedJavaClientWorks(t *testing.T) {
	testenv.Need(t, "java", "javac", "mvn")
	writtenFor := []released.Release{released.V03, released.V04, released.V09, released.V10}
	eachPairing(t, writtenFor, func(t *testing.T, p pairing, url string) {
		java := []string{
			"java", "-ea", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", compileJava(t, p.program, p.source),
		}
		run(t, 0, "env", append(java, "Program", url)...)
		if p.closest {
			refusesFinally(t, url, append(java, "Waiter", url)...)
		}
	})
}

// compileJava compiles a program of testdata and Waiter with the client of a source tree, and returns their class path.
// Each client is compiled once, for all programs.
func compileJava(t *testing.T, program, source string) string {
	const pom, waiter = "../../clients/java/pom.xml", "testdata/Waiter.java"
	libraries := must(cache.Dir("java/libraries-"+must(cache.Hash(pom)), func(dir string) error {
		compile(t, "mvn", "-B", "-q", "-f", pom, "dependency:copy-dependencies", "-DoutputDirectory="+dir)
		return nil
	})) + "/*"
	sources := source + "/deploy/clients/java/src/main/java"
	// This leaves out module-info.java, with which javac would look for the libraries on the module path.
	client := javac(t, libraries, must(filepath.Glob(sources+"/io/github/permitd/*.java"))...)
	return javac(t, client, program+"/Program.java", waiter)
}

// javac compiles Java files, unless the cache has their classes. It returns classPath with those classes in front.
func javac(t *testing.T, classPath string, files ...string) string {
	link := must(exec.LookPath("javac"))
	compiler := must(filepath.EvalSymlinks(link))
	sources := must(cache.Hash(append(files, compiler)...))
	libraries := sha256.Sum256([]byte(classPath)) // The folders of the class path have hashes in their names.
	name := fmt.Sprintf("java/compat-%s-%.8x", sources, libraries)
	classes := must(cache.Dir(name, func(dir string) error {
		flags := []string{"-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC", "-encoding", "UTF-8"}
		compile(t, compiler, slices.Concat(flags, []string{"-cp", classPath, "-d", dir}, files)...)
		return nil
	}))
	return classes + ":" + classPath
}

// A pairing is a program with a client.
type pairing struct {
	// program is a directory in testdata, and source is the client's tree.
	program, source string
	// closest says that the client is a released one, and that no newer program fits it.
	closest bool
}

// eachPairing runs the programs that were written for these releases, side by side. Each uses the client of its release
// and of later ones with today's server, and today's client with the last released server. `make test-all` runs each
// released client only with the newest program that fits it.
func eachPairing(t *testing.T, written []released.Release, use func(t *testing.T, p pairing, url string)) {
	eachRelease(t, written, func(t *testing.T, first released.Release) {
		program := "testdata/" + first.String()
		newer := written[slices.Index(written, first)+1:]
		pair := func(name string, p pairing, server string) {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				s := start(t, server, "--data=:memory:")
				s.expect(201, "PUT /v1/templates/metered-*", `{"limit":1,"budgets":{"tokens":{"rate":"100/8760h"}}}`)
				use(t, p, s.url)
			})
		}
		for _, r := range releases {
			p := pairing{program: program, source: must(r.Source()), closest: !slices.ContainsFunc(newer, r.Since)}
			if r.Since(first) && (p.closest || released.AllAreBuilt()) {
				pair("with the client of "+r.String(), p, current)
			}
		}
		today := pairing{program: program, source: must(filepath.Abs("../../.."))}
		pair("with today's client", today, must(released.Last.Program()))
	})
}

// commandStep is a command line, a part of its output, and its exit code.
type commandStep struct {
	line, prints string
	code         int
}

// commandScripts tries what each release has added. A script begins with the semaphore db, whose limit is 1. MODULE
// stands for the file of a policy, and PERMITD for the binary.
var commandScripts = map[released.Release][]commandStep{
	released.V01: {
		{"health", "ready", 0},
		{"nodes", "memory", 0},
		{"policy put gold MODULE --dry-run", "sha256", 0},
		{"policy put gold MODULE", "evaluate", 0},
		{"policy ls", "ready", 0},
		{"policy shadow db gold", "db", 0},
		{"policy bind db", "gold", 0},
		{"policy bind db --none", "db", 0},
		{"policy rm gold --yes", "", 0},
	},
	released.V02: {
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
	released.V03: {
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
	released.V04: {
		{"create api 5 --budget tokens=100/8760h --quota monthly=1k/month,counts=tokens", "api", 0},
		{"consume api --cost tokens=80", "", 0},
		{"consume api --cost tokens=80", "tokens", 75},
		{"refill api", "", 0},
		{"run api --cost tokens=80 --timeout 1m --release-on-disconnect -- printenv PERMITD_SLOTS", "0", 0},
		{"edit db 4 --share-by tenant --share-budget *:starts=100/1h", "db", 0},
		{"export", "per: month", 0},
	},
	released.V05: {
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
	released.V06: {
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
	released.V07: {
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
	released.V08: {
		{"template put api/* --budget calls=100/8760h", "api/*", 0},
		{"consume api/acme --cost calls=75", "", 0},
		{"balances api/*", "25%", 0},
		{"create sms 3 --rate 2/day", "sms", 0},
		{"resize sms none", "sms", 0},
		{"ls --headers Access-Secret:s3c", "sms", 0},
	},
	released.V09: {
		{"create sms --rate 1/300d", "sms", 0},
		{"consume sms", "", 0},
		{"consume sms --wait 0", `too little left in its budget "requests"`, 75},
	},
	released.V10: {
		{"run db --keep-daemons -- printenv PERMITD_SLOTS", "0", 0},
		{"run db -- PERMITD run db --wait 0 -- true", "in use", 75},
		{"run db -- PERMITD run db --wait 0 --reentrant -- echo shared", "shared", 0},
	},
	released.V11: {
		{"create api --quota tokens=100/month", "api", 0},
		{"topup api tokens 50", "150 of 150", 0},
		{"topup api tokens 50 --undo", "100 of 100", 0},
		{"policy put gold MODULE", "sha256", 0},
		{"policy bind db gold", "db", 0},
		{"policy shadow db gold --keep-settings", "db", 0},
	},
	released.V12: {
		{"create api --quota tokens=100/month", "api", 0},
		{"topup api tokens 50 --key invoice-1 --reason paid", "150 of 150", 0},
		{"topup api tokens 50 --key invoice-1 --reason paid", "150 of 150", 0},
		{"template put deploy/* 1", "deploy/*", 0},
		{"create deploy/web 2", "deploy/web", 0},
		{"pause deploy/* --all --reason freeze", "deploy/web", 0},
		{"run deploy/web --wait 0 -- true", "paused", 75},
		{"resume deploy/* --all", "deploy/web", 0},
	},
	released.V13: {
		{"health --live", "", 0},
		{"acquire lock --limit 1 --holder ann --ttl 1h", "", 0},
		{"run lock --wait 0 -- true", "ann", 75},
	},
	released.V14: {
		{"nodes --json", `"servers"`, 0},
		{"run db --timeout 0 -- echo granted", "granted", 0},
		{"create db 2", "db", 78},
	},
	released.V15: {
		{"lock db", "permitd run", 64},
		{"pause db", "db", 0},
		{"run db --wait 0 -- true", "the semaphore is paused", 75},
		{"resume db", "db", 0},
	},
	released.V16: {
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
	released.V17: {
		{"pause db", "db", 0},
		{"why db", "permitd resume db", 0},
		{"run db --key nightly --stay 1m --ttl 1h --wait 0 -- true", "paused", 75},
		{"resume db", "db", 0},
		{"get db", "uncollected", 0},
	},
	released.V18: {
		{"acquire db --holder nightly --ttl 1h", "", 0},
		{"run db --wait 0 -- true", "nightly", 75},
		{"why db", "nightly", 0},
		{"resize db 2", "db", 0},
		{"run db --wait 0 -- echo granted", "granted", 0},
	},
	released.V19: {
		{"create sms --rate 1000/24h", "sms", 0},
		{"consume sms=500", "you probably mean cost", 0},
		{"consume sms --cost requests=900", "", 0},
		{"consume sms --cost requests=900 --wait 0", "requests", 75},
	},
	released.V20: {
		{"consume sms --rate 1/300d", "", 0},
		{"consume sms --rate 1/300d", "requests", 75},
		{"run api --limit 2 --rate 5/300d,burst=1 -- echo granted", "granted", 0},
		{"acquire api --limit 2 --rate 5/300d,burst=1 --wait 0", "requests", 75},
	},
	released.V21: {
		{"get db", "defined_by", 0},
		{"undeclare db", "", 0},
		{"run db=2 --limit 2 --wait 0 -- echo granted", "granted", 0},
	},
}

// changedByRelease02 has the lines of the script of 0.1 that hold only for its own command line. Since 0.2, health
// prints nothing, and a shadow is not bound without its name, so it is still in use at the end.
var changedByRelease02 = []string{"health", "policy bind db", "policy rm gold --yes"}

func TestReleasedCommandLinesWork(t *testing.T) {
	eachRelease(t, releases, func(t *testing.T, r released.Release) {
		if commandScripts[r] == nil {
			t.Fatal("the release has no script")
		}
		for _, program := range withProgramOf(r) {
			s := start(t, current, "--data=:memory:")
			s.expect(201, "PUT "+semaphores+"db", "limit=1")
			paths := map[string]string{
				"MODULE": filepath.Join(must(r.Source()), "policies/guests/c/gold.wasm"), "PERMITD": program,
			}
			for _, step := range commandScripts[r] {
				if r == released.V01 && program == current && slices.Contains(changedByRelease02, step.line) {
					continue
				}
				args := []string{"PERMITD_URL=" + s.url, program}
				for arg := range strings.FieldsSeq(step.line) {
					args = append(args, cmp.Or(paths[arg], arg))
				}
				if out := run(t, step.code, "env", args...); !strings.Contains(out, step.prints) {
					t.Errorf("%s %s: no %q in\n%s", program, step.line, step.prints, out)
				}
			}
		}
	})
}

// An older server refuses fields that it does not know, and run sets some fields unasked.
func TestRunWorksAgainstReleasedServers(t *testing.T) {
	eachRelease(t, releases[1:], func(t *testing.T, r released.Release) { // Release 0.1 had no run.
		s := start(t, r.NeedProgram(t), "--data=:memory:")
		for _, flags := range []string{
			"", "--key nightly --holder anna --ttl 1m --priority 1 --attr tier=gold --cost tokens=1 --supersede main",
		} {
			run(t, 0, current, strings.Fields("run db --limit 1 --url "+s.url+" "+flags+" -- true")...)
			s.expect(200, "GET "+semaphores+"db", "").has(t, "status.in_use=0")
		}
	})
}
