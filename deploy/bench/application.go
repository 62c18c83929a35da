package main

// This file builds, starts and directs the applications in the folder callers. callers/main.go explains their orders.

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/permitd/permitd/deploy/internal/cache"
)

var libraries = []string{"go", "python", "js", "java"}

const dayMillis = 86_400_000

// application has the arguments of the programs in the folder callers. Its times are milliseconds.
type application struct {
	language            string
	clients, limit      int
	work, wait, timeout int
}

// tally counts the calls that have ended.
type tally struct{ grants, failures int }

func (t *tally) add(other tally) {
	t.grants += other.grants
	t.failures += other.failures
}

func (t tally) calls() int { return t.grants + t.failures }

// librarySource returns the source tree of the checkout or, if old is true, that of the baseline.
func (b *bench) librarySource(old bool) string {
	if !old {
		return b.inCheckout(".")
	}
	source, err := baseline.Source()
	b.check(err)
	return source
}

// startApplication builds an application with the library in the tree source, and starts it for the server at url.
func (b *bench) startApplication(a application, source, url string) *driver {
	callers, python := b.inCheckout("deploy/bench/callers"), b.inCheckout("deploy/clients/.venv/bin/python")
	var line []string
	switch a.language {
	case "go":
		line = []string{filepath.Join(b.TempDir(), "callers")}
		b.command(source, "go", "build", "-buildvcs=false", "-o", line[0], callers+"/main.go")
	case "python":
		line = []string{"PYTHONPATH=" + source + "/deploy/clients/python", python, "-B", callers + "/callers.py"}
	case "js":
		line = []string{"LIBRARY=" + source + "/web/static/permitd.js", "node", callers + "/callers.mjs"}
	case "java":
		line = []string{"java", "-cp", b.compileJavaApplication(source, callers+"/Callers.java"), "Callers"}
	}
	line = append(line, url)
	for _, number := range []int{a.clients, a.limit, a.work, a.wait, a.timeout} {
		line = append(line, strconv.Itoa(number))
	}
	return b.startDriver("env", line...)
}

// compileJavaApplication returns the class path of the application. Many rows need it, so it is kept in the cache.
func (b *bench) compileJavaApplication(source, mainFile string) string {
	library := source + "/deploy/clients/java"
	hash, err := cache.Hash(library+"/src/main", library+"/pom.xml", mainFile)
	b.check(err)
	dir, err := cache.Dir("java/callers-"+hash, func(dir string) error {
		dependencies := b.mavenClassPath(library, "-Dpermitd.target="+dir, "compile")
		b.command(dir, "javac", "-cp", "classes:"+dependencies, "-d", "application", mainFile)
		return os.WriteFile(dir+"/dependencies", []byte(dependencies), 0o600)
	})
	b.check(err)
	dependencies, err := os.ReadFile(dir + "/dependencies")
	b.check(err)
	return dir + "/application:" + dir + "/classes:" + string(dependencies)
}

// order has an application carry out an order, and returns the calls that have ended since its last one.
func (b *bench) order(d *driver, verb string, count int, length time.Duration) (ended tally) {
	_, err := fmt.Fprintln(d.in, verb, count, length.Milliseconds())
	b.check(err)
	_, err = fmt.Fscanln(d.out, &ended.grants, &ended.failures)
	b.check(err)
	return ended
}

// grantsAt has an application make perSecond calls a second for length, and returns its grants a second.
func (b *bench) grantsAt(d *driver, perSecond float64, length time.Duration) float64 {
	return float64(b.order(d, "arrive", int(perSecond), length).grants) / length.Seconds()
}

// callsAt has an application make perSecond calls a second for length, and waits until all of them have ended.
func (b *bench) callsAt(d *driver, perSecond int, length time.Duration) tally {
	made := perSecond * int(length.Milliseconds()) / 1000
	return b.awaitCalls(d, b.order(d, "arrive", perSecond, length), made)
}

// awaitCalls adds an application's calls to ended, until that has all the calls that were made.
func (b *bench) awaitCalls(d *driver, ended tally, made int) tally {
	for ended.calls() < made {
		ended.add(b.order(d, "arrive", 0, 100*time.Millisecond))
	}
	return ended
}
