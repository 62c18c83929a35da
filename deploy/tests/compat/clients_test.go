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

// programs has a program in each language, which fails unless the library and the server behave as the last release's.
const programs = "testdata/programs/"

// eachPairing pairs the last release's library with today's server, and today's library with the last release's server.
// It calls use with the library's source tree, and the URL of a new server.
func eachPairing(t *testing.T, use func(t *testing.T, source, url string)) {
	t.Parallel()
	for name, pairing := range map[string]struct{ source, server string }{
		"the last release's library": {released.Last.NeedSource(t), current},
		"today's library":            {must(filepath.Abs("../../..")), released.Last.NeedProgram(t)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := start(t, pairing.server, "--data=:memory:")
			s.expect(201, "PUT /v1/templates/metered-*", `{"limit":1,"budgets":{"tokens":{"rate":"100/8760h"}}}`)
			use(t, pairing.source, s.url)
		})
	}
}

func TestAGoProgramOfTheLastReleaseWorks(t *testing.T) {
	eachPairing(t, func(t *testing.T, source, url string) {
		// Unlike go build, go run caches the program.
		args := []string{"run", "-C", source, "-buildvcs=false"}
		if source == released.Last.NeedSource(t) {
			args = append(args, released.Last.BuildFlag())
		}
		files := must(filepath.Glob(must(filepath.Abs(programs + "go/*.go"))))
		module := filepath.Join(source, "policies/guests/c/gold.wasm")
		compile(t, "go", slices.Concat(args, files, []string{url, module})...)
	})
}

func TestPythonAndJavaScriptProgramsOfTheLastReleaseWork(t *testing.T) {
	testenv.Need(t, tools+"python", "node")
	eachPairing(t, func(t *testing.T, source, url string) {
		run(t, 0, tools+"python", "-B", programs+"client_test.py", url, source+"/deploy/clients/python")
		run(t, 0, "node", programs+"client.test.mjs", url, source+"/web/static/permitd.js")
	})
}

func TestAJavaProgramOfTheLastReleaseWorks(t *testing.T) {
	testenv.Need(t, "java", "javac", "mvn")
	eachPairing(t, func(t *testing.T, source, url string) {
		java := []string{"java", "-ea", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", compileJava(t, source)}
		run(t, 0, "env", append(java, "Program", url)...)
		refusesFinally(t, url, append(java, "Waiter", url)...)
	})
}

// compileJava compiles the Java programs with the client of a source tree, and returns their class path.
func compileJava(t *testing.T, source string) string {
	const pom = "../../clients/java/pom.xml"
	libraries := must(cache.Dir("java/libraries-"+must(cache.Hash(pom)), func(dir string) error {
		compile(t, "mvn", "-B", "-q", "-f", pom, "dependency:copy-dependencies", "-DoutputDirectory="+dir)
		return nil
	})) + "/*"
	sources := source + "/deploy/clients/java/src/main/java"
	// This leaves out module-info.java, with which javac would look for the libraries on the module path.
	client := javac(t, libraries, must(filepath.Glob(sources+"/io/github/permitd/*.java"))...)
	return javac(t, client, programs+"Program.java", programs+"Waiter.java")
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
