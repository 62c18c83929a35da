package compat

import (
	"crypto/sha256"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/permitd/permitd/deploy/internal/cache"
	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

// tools has the interpreters that make tools installs.
const tools = "../../clients/.venv/bin/"

// programs has the programs in each language, which fail unless the library and the server behave as the last
// release's. They come in parts:
//
//   - "client" works with every library, and at both servers.
//   - "limiter" does too. It has a limiter with more than a plain rate.
//   - "newer" has the calls that the libraries for older runtimes lack.
const programs = "testdata/programs/"

// pairing is a library and a server of different releases.
type pairing struct {
	// source is the library's source tree, and goFlags are what the go command needs there.
	source  string
	goFlags []string
	// parts are the parts of the programs that must work.
	parts  []string
	server string
}

// eachPairing pairs the released libraries with today's server, and today's library with the last release's server.
// It calls use with the URL of a new server.
func eachPairing(t *testing.T, use func(t *testing.T, p pairing, url string)) {
	t.Parallel()
	atTodaysServer := func(r released.Release, parts ...string) pairing {
		return pairing{source: r.NeedSource(t), goFlags: []string{r.BuildFlag()}, parts: parts, server: current}
	}
	for name, p := range map[string]pairing{
		"the library for older runtimes": atTodaysServer(released.OlderRuntimes, "client", "limiter"),
		"the last release's library":     atTodaysServer(released.Last, "client", "newer", "limiter"),
		"today's library": {
			source: must(filepath.Abs("../../..")),
			parts:  []string{"client", "newer", "limiter"},
			server: released.Last.NeedProgram(t),
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := start(t, p.server, "--data=:memory:")
			s.expect(201, "PUT /v1/templates/metered-*", `{"limit":1,"budgets":{"tokens":{"rate":"100/8760h"}}}`)
			use(t, p, s.url)
		})
	}
}

// The parts of the Go program are files of one package, so that they take only one run of the linker.
func TestReleasedGoProgramsWork(t *testing.T) {
	eachPairing(t, func(t *testing.T, p pairing, url string) {
		var files []string
		for _, part := range p.parts {
			files = append(files, must(filepath.Glob(must(filepath.Abs(programs+"go/"+part+"*.go"))))...)
		}
		// Unlike go build, go run caches the program.
		goRun := []string{"run", "-C", p.source, "-buildvcs=false"}
		module := filepath.Join(p.source, "policies/guests/c/gold.wasm")
		compile(t, "go", slices.Concat(goRun, p.goFlags, files, []string{url, module})...)
	})
}

func TestReleasedPythonAndJavaScriptProgramsWork(t *testing.T) {
	testenv.Need(t, tools+"python", "node")
	eachPairing(t, func(t *testing.T, p pairing, url string) {
		for _, part := range p.parts {
			run(t, 0, tools+"python", "-B", programs+part+"_test.py", url, p.source+"/deploy/clients/python")
			run(t, 0, "node", programs+part+".test.mjs", url, p.source+"/web/static/permitd.js")
		}
	})
}

func TestReleasedJavaProgramsWork(t *testing.T) {
	testenv.Need(t, "java", "javac", "mvn")
	eachPairing(t, func(t *testing.T, p pairing, url string) {
		classes := []string{"Program"}
		if slices.Contains(p.parts, "newer") { // The released Java libraries have no limiter.
			classes = append(classes, "Newer")
		}
		classPath := compileJava(t, p.source, append(classes, "Waiter"))
		java := []string{"java", "-ea", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classPath}
		for _, class := range classes {
			run(t, 0, "env", append(java, class, url)...)
		}
		refusesFinally(t, url, append(java, "Waiter", url)...)
	})
}

// compileJava compiles Java programs with the client of a source tree, and returns their class path.
func compileJava(t *testing.T, source string, classes []string) string {
	const pom = "../../clients/java/pom.xml"
	libraries := must(cache.Dir("java/libraries-"+must(cache.Hash(pom)), func(dir string) error {
		compile(t, "mvn", "-B", "-q", "-f", pom, "dependency:copy-dependencies", "-DoutputDirectory="+dir)
		return nil
	})) + "/*"
	sources := source + "/deploy/clients/java/src/main/java"
	// This leaves out module-info.java, with which javac would look for the libraries on the module path.
	client := javac(t, libraries, must(filepath.Glob(sources+"/io/github/permitd/*.java"))...)
	var files []string
	for _, class := range classes {
		files = append(files, programs+class+".java")
	}
	return javac(t, client, files...)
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
