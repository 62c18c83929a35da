// Package mutation tests the tests: it puts one fault at a time into the source, and sees a test fail.
//
// The files stay as they are, because the compiler gets the changed text as an overlay. Compiling takes longer than
// most tests, so the mutants that can be switched on at run time share one test binary for each package.
//
// Each mutant is a subtest, so go test -run 'TestMutants/part_of_a_name' compiles and runs only what that one needs.
package mutation

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// Mutant is a fault. Its paths are relative to the directory of the test.
type Mutant struct {
	Name string
	// File is a Go file that has Old exactly once.
	File string
	// New replaces Old. In New, the word MUTANT is true while the mutant is switched on, so "if !MUTANT && full {"
	// disables "if full {". A mutant without that word needs binaries of its own.
	Old, New string
	// Suites are tried in their order, and one of them must fail.
	Suites []Suite
}

// Suite is some tests of a package.
type Suite struct {
	// Dir is the directory of the package.
	Dir string
	// Run, Skip and Tags are the flags of go test.
	Run, Skip, Tags string
	// Seeds is how many seeds a simulation runs at most. Default: the number that its package sets.
	Seeds int
	// Timeout stops the suite. That kills no mutant, because the machine may only be slow. Default: 3 minutes.
	Timeout time.Duration
	// Failure is a regular expression that the output of the failing suite must match. It saves a slow suite the
	// control run without a mutant. Default: any failure counts, provided that the control run passes.
	Failure string
}

// Set is the mutants of one test.
type Set struct {
	// Hangs matches the names of the mutants that are known to loop forever, so that their timeouts are accepted.
	Hangs *regexp.Regexp

	t       *testing.T
	shared  *program // shared has all mutants that can be switched on.
	mutants []plantedMutant
}

type plantedMutant struct {
	name    string
	suites  []Suite
	program *program
}

// NewSet returns a set without mutants.
func NewSet(t *testing.T) *Set { return &Set{t: t, shared: newProgram(t)} }

// Add adds mutants. One whose Old is not in its file fails the test, also if -run leaves it out.
func (s *Set) Add(mutants ...Mutant) {
	s.t.Helper()
	for _, m := range mutants {
		p := s.shared
		if !strings.Contains(m.New, "MUTANT") {
			p = newProgram(s.t)
		}
		source := p.source(s.t, m.File)
		if n := strings.Count(source, m.Old); n != 1 {
			s.t.Errorf("%s has %q %d times, want once: update the mutant %q", m.File, m.Old, n, m.Name)
			continue
		}
		isOn := s.register(m.Name, m.Suites, p)
		p.sources[m.File] = strings.Replace(source, m.Old, strings.ReplaceAll(m.New, "MUTANT", isOn), 1)
	}
}

// register returns the Go expression that is true while the new mutant is switched on.
func (s *Set) register(name string, suites []Suite, p *program) string {
	number := strconv.Itoa(len(s.mutants))
	s.mutants = append(s.mutants, plantedMutant{name: name, suites: suites, program: p})
	return fmt.Sprintf("(activeMutant == %q)", number)
}

// AddCalls adds a mutant for each statement in a package that calls one of the methods. It leaves that call out.
func (s *Set) AddCalls(dir string, methods []string, suites []Suite) {
	s.t.Helper()
	unused := slices.Clone(methods)
	for _, path := range sourceFiles(s.t, dir) {
		files := token.NewFileSet()
		source := s.shared.source(s.t, path)
		file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
		if err != nil {
			s.t.Fatal(err)
		}
		var mutated strings.Builder
		copied := 0
		for node := range ast.Preorder(file) {
			method := calledMethod(node)
			if !slices.Contains(methods, method) {
				continue
			}
			unused = slices.DeleteFunc(unused, func(name string) bool { return name == method })
			from, to := files.Position(node.Pos()), files.Position(node.End())
			isOn := s.register(fmt.Sprintf("%s:%d:%s", filepath.Base(path), from.Line, method), suites, s.shared)
			mutated.WriteString(source[copied:from.Offset])
			fmt.Fprintf(&mutated, "func() { if !%s { %s } }()", isOn, source[from.Offset:to.Offset])
			copied = to.Offset
		}
		s.shared.sources[path] = mutated.String() + source[copied:]
	}
	if len(unused) > 0 {
		s.t.Errorf("%s has no call of %v: update the list of methods", dir, unused)
	}
}

// calledMethod returns the name of the method that a statement calls, or "" if the node is anything else.
func calledMethod(node ast.Node) string {
	statement, ok := node.(*ast.ExprStmt)
	if !ok {
		return ""
	}
	call, ok := statement.X.(*ast.CallExpr)
	if !ok {
		return ""
	}
	selector, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return ""
	}
	return selector.Sel.Name
}

// ruleLine is a line with a condition that a comment calls a rule.
var ruleLine = regexp.MustCompile(`(?m)^([\t ]*(?:if|case)) (.+?)( \{|:) // rule: (.+)$`)

// Rules returns a mutant for each condition in a package whose comment begins with "rule:". The mutant makes the
// condition false, and has the rest of the comment as its name.
func Rules(t *testing.T, dir string, suites []Suite) (mutants []Mutant) {
	t.Helper()
	for _, path := range sourceFiles(t, dir) {
		for _, match := range ruleLine.FindAllStringSubmatch(Read(t, path), -1) {
			line, keyword, condition, end, name := match[0], match[1], match[2], match[3], match[4]
			switched := fmt.Sprintf("%s !MUTANT && (%s)%s", keyword, condition, end)
			mutants = append(mutants, Mutant{Name: name, File: path, Old: line, New: switched, Suites: suites})
		}
	}
	return mutants
}

// sourceFiles returns the Go files of a package, without its tests.
func sourceFiles(t *testing.T, dir string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(paths, func(path string) bool { return strings.HasSuffix(path, "_test.go") })
}

// Read returns the text of a file, or ends the test.
func Read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// Run starts a parallel subtest for each mutant, which fails unless one of the mutant's suites does.
func (s *Set) Run() {
	for number, m := range s.mutants {
		s.t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			if m.program != s.shared {
				defer m.program.removeBinaries(t)
			}
			failure, err := s.kill(number)
			if err != nil {
				t.Fatal(err)
			}
			t.Log(failure)
		})
	}
}

var errSurvived = errors.New("no test notices this mutant")

// kill returns the first failure that a mutant causes. If there is none, the error is errTimeout or errSurvived.
func (s *Set) kill(number int) (failure string, _ error) {
	m := s.mutants[number]
	outcome := errSurvived
	for _, suite := range m.suites {
		failure, err := m.program.run(suite, strconv.Itoa(number))
		switch {
		case errors.Is(err, errTimeout) && s.Hangs != nil && s.Hangs.MatchString(m.name):
			return "hangs, as is known", s.shared.checkPasses(suite)
		case errors.Is(err, errTimeout):
			outcome = fmt.Errorf("%w; repeat this mutant on an idle machine, and if it loops forever, add it to Set.Hangs", err)
		case err == nil && failure != "" && suite.Failure == "":
			return failure, s.shared.checkPasses(suite)
		case err != nil || failure != "":
			return failure, err
		}
	}
	return "", outcome
}
