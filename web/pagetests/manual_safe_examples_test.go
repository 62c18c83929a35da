package pagetests

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"mvdan.cc/sh/v3/syntax"

	"github.com/permitd/permitd/engine/testenv"
)

// People copy examples into scripts that must not work on without a permit. The tests in this file look for three
// hazards in every shell example.
const (
	silentCurl   = "curl exits with 0 when it is refused; pass --fail-with-body"
	hiddenReason = `the reason of a refusal stays in the variable; add || { echo "$lease" >&2; exit 1; }`
	unquoted     = "the shell splits this variable into words; quote it"
)

// reportsRefusal matches the options with which curl fails on a refusal, or prints the status because the example is
// about the status.
var reportsRefusal = regexp.MustCompile(`^(--fail|--fail-with-body|-[a-zA-Z]*[fi][a-zA-Z]*)$`)

// hazardsOf returns what makes a script unsafe to copy. Each item has a line of the script, and then one of the three
// hazards.
func hazardsOf(script string) (hazards []string) {
	file, err := syntax.NewParser().Parse(strings.NewReader(script), "")
	if err != nil {
		return []string{err.Error()}
	}
	lines := strings.Split(script, "\n")
	report := func(at syntax.Node, hazard string) {
		hazards = append(hazards, lines[at.Pos().Line()-1]+"\n"+hazard)
	}
	tested := map[syntax.Command]bool{} // The script looks at the exit code of these commands.
	syntax.Walk(file, func(node syntax.Node) bool {
		switch node := node.(type) {
		case *syntax.BinaryCmd:
			tested[node.X.Cmd] = node.Op == syntax.OrStmt || node.Op == syntax.AndStmt && tested[node]
		case *syntax.IfClause:
			for _, condition := range node.Cond {
				tested[condition.Cmd] = true
			}
		case *syntax.WhileClause:
			tested[node.Cond[0].Cmd] = true
		case *syntax.CallExpr:
			if callsCurl(node) && !slices.ContainsFunc(node.Args, isReportingOption) {
				report(node, silentCurl)
			}
			if slices.ContainsFunc(node.Assigns, capturesCurl) && !tested[node] {
				report(node, hiddenReason)
			}
			if slices.ContainsFunc(node.Args, isSplit) {
				report(node, unquoted)
			}
		}
		return true
	})
	return hazards
}

func isReportingOption(word *syntax.Word) bool { return reportsRefusal.MatchString(word.Lit()) }

func callsCurl(call *syntax.CallExpr) bool {
	words := call.Args
	if len(words) > 0 && words[0].Lit() == "exec" {
		words = words[1:]
	}
	return len(words) > 0 && words[0].Lit() == "curl"
}

func capturesCurl(assignment *syntax.Assign) (found bool) {
	syntax.Walk(assignment, func(node syntax.Node) bool {
		if call, ok := node.(*syntax.CallExpr); ok && callsCurl(call) {
			found = true
		}
		return !found
	})
	return found
}

// isSplit reports whether a word has a variable or a command's output outside quotes. The numbers $?, $$ and $! are
// always one word.
func isSplit(word *syntax.Word) bool {
	return slices.ContainsFunc(word.Parts, func(part syntax.WordPart) bool {
		if variable, ok := part.(*syntax.ParamExp); ok {
			return !slices.Contains([]string{"?", "$", "!"}, variable.Param.Value)
		}
		_, isOutput := part.(*syntax.CmdSubst)
		return isOutput
	})
}

func expectSafeToCopy(t *testing.T, where, script string) {
	t.Helper()
	for _, hazard := range hazardsOf(script) {
		t.Errorf("%s is not safe to copy: %s", where, hazard)
	}
}

func TestTheHazardsOfAScriptAreFound(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]string{
		`curl -sS URL`:                                 silentCurl,
		`exec 3< <(exec curl -sN URL)`:                 silentCurl,
		`lease=$(curl --fail-with-body URL)`:           hiddenReason,
		`lease="$(curl --fail-with-body URL)" && work`: hiddenReason,
		`curl --fail-with-body -d lease=$lease URL`:    unquoted,
		`permitd release $(cat "$file")`:               unquoted,
		`lease=$(curl --fail-with-body URL) || exit`:   "",
		`lease=$(curl -fsS URL) && work || exit`:       "",
		`until lease=$(curl -fsS URL); do :; done`:     "",
		`curl -si URL | grep HTTP`:                     "",
		`a=$b; permitd release "$(cat "$a")" '$c' $?`:  "",
	} {
		_, got, _ := strings.Cut(strings.Join(hazardsOf(script), "\n"), "\n")
		if got != want {
			t.Errorf("%s: got the hazard %q, want %q", script, got, want)
		}
	}
}

func TestTheExamplesOfTheManualAndTheReadmesAreSafeToCopy(t *testing.T) {
	t.Parallel()
	acquire, _, release := quickStart(t)
	for _, file := range documents() {
		for _, b := range blocksOf(readPage(t, file)) {
			where := fmt.Sprintf("%s:%d", file, b.line)
			switch b.language {
			case "sh", "bash":
				expectSafeToCopy(t, where, b.text)
			case "console":
				for _, step := range strings.Split("\n"+b.text, "\n$ ")[1:] {
					command, _ := cutCommand(step)
					if command == acquire || command == release {
						continue // A person types these two commands, and reads their responses.
					}
					expectSafeToCopy(t, where, command)
				}
			}
		}
	}
}

// The examples are read from the source, because package command imports this package.
func TestTheExamplesOfTheHelpTextsAreSafeToCopy(t *testing.T) {
	t.Parallel()
	files, _ := filepath.Glob("../../server/command/*.go") // The patterns are valid.
	commands, _ := filepath.Glob("../../server/command/internal/*/*.go")
	examples := 0
	for _, name := range append(files, commands...) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			if field, ok := node.(*ast.KeyValueExpr); ok && fmt.Sprint(field.Key) == "Example" {
				expectSafeToCopy(t, name, literalText(field.Value))
				examples++
			}
		}
	}
	if examples < 30 {
		t.Errorf("only %d examples were found, want at least 30", examples)
	}
}

// literalText joins the string literals of an expression.
func literalText(expression ast.Expr) string {
	var joined strings.Builder
	for node := range ast.Preorder(expression) {
		if literal, ok := node.(*ast.BasicLit); ok {
			text, _ := strconv.Unquote(literal.Value) // A number has no text.
			joined.WriteString(text)
		}
	}
	return joined.String()
}

func TestTheTutorialsScriptStopsAndSaysWhyWhenItIsRefused(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "curl")
	r := newReader(t, build(t))

	r.save("../docs/tutorial.md", "export.sh", "/acquire", "/acquire -d wait=0")
	said := r.mustRun(0, `permitd acquire database=5 --limit 5 --ttl 1h >/dev/null; sh export.sh; echo "exit $?"`)
	if want := "5 of 5 permits of database are in use"; !strings.Contains(said, want) {
		t.Errorf("the tutorial: on a full semaphore, got\n%s\nwant %q in it", said, want)
	}
	if !strings.HasSuffix(said, "exit 1") || strings.Contains(said, "exporting") {
		t.Errorf("the tutorial: on a full semaphore, got\n%s\nwant exit 1 without exporting", said)
	}
}
