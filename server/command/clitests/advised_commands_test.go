package clitests

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/tree"
)

// These commands only show something.
var showingCommands = []string{
	"ls", "get", "watch", "ps", "queue", "balances", "why", "history", "events", "export", "health", "nodes",
	"template", "template ls", "template get", "policy ls", "policy versions", "policy log", "policy eval",
	"upgrade status",
}

// advisedChanges has, for each file, the other commands that its messages may name. Before you add one, read "Advice
// in messages" in CONTRIBUTING.md, and give the message a row in advice_test.go.
var advisedChanges = map[string]string{
	"deploy/prometheus/permitd.rules.yml":                  "break, nodes resume, resume, revoke",
	"engine/leader_load.go":                                "restore",
	"engine/localnode/node.go":                             "restore",
	"engine/quorum/backup.go":                              "backup",
	"engine/quorum/checksum.go":                            "restore",
	"engine/quorum/move_at_start.go":                       "move",
	"engine/quorum/loss.go":                                "nodes recover",
	"engine/quorum/move.go":                                "restore",
	"engine/redisnode/errors.go":                           "move, restore",
	"engine/semaphore/catalog_named_amounts.go":            "template put",
	"engine/semaphore/state_retry_exclusive_key.go":        "break",
	"server/client/connection.go":                          "token new",
	"server/command/internal/admincmd/create.go":           "edit, import, resize",
	"server/command/internal/admincmd/definition_flags.go": "pause",
	"server/command/internal/admincmd/edit.go":             "policy bind",
	"server/command/internal/admincmd/get.go":              "refill",
	"server/command/internal/admincmd/import.go":           "import",
	"server/command/internal/admincmd/nodes.go":            "nodes resume",
	"server/command/internal/admincmd/pause_resume.go":     "resume",
	"server/command/internal/admincmd/refill.go":           "template refill",
	"server/command/internal/admincmd/renew_release.go":    "acquire, break",
	"server/command/internal/admincmd/resize.go":           "edit",
	"server/command/internal/admincmd/revoke_break.go":     "break",
	"server/command/internal/admincmd/template.go":         "template edit",
	"server/command/internal/cli/guesses.go":               "import, policy bind, policy put, policy rm",
	"server/command/internal/cli/hints.go":                 "serve",
	"server/command/internal/admincmd/definition_rates.go": "edit",
	"server/command/internal/cli/mistakes.go":              "run, serve",
	"server/command/internal/cli/warnings.go":              "token new",
	"server/command/internal/declare/once.go":              "import",
	"server/command/internal/declare/preview.go":           "resume",
	"server/command/internal/declare/prune.go":             "delete",
	"server/command/internal/policycmd/put.go":             "policy bind, policy shadow",
	"server/command/internal/proxycmd/proxy.go":            "proxy",
	"server/command/internal/runcmd/nested.go":             "run",
	"server/command/internal/runcmd/run.go":                "run",
	"server/command/internal/runcmd/run_other.go":          "run",
	"server/command/internal/runcmd/stop.go":               "run",
	"server/command/internal/servecmd/announce.go":         "acquire",
	"server/command/internal/servecmd/declare.go":          "import",
	"server/command/internal/servecmd/move_in.go":          "move",
	"server/command/internal/servecmd/restore.go":          "backup, import, refill",
	"server/command/internal/servecmd/store_directory.go":  "restore",
	"server/internal/api/guide.go":                         "create",
	"server/internal/api/policy_list.go":                   "policy bind",
	"server/internal/api/problems.go":                      "token new",
	"server/internal/api/refusals.go":                      "policy bind, policy shadow",
	"server/internal/lint/balances.go":                     "refill, template refill",
	"server/internal/lint/callers.go":                      "edit, resize, resume, undeclare",
	"server/internal/lint/edits.go":                        "resize, revoke",
	"server/internal/lint/lint.go":                         "delete, edit, proxy, resize, template put",
	"server/internal/lint/policies.go":                     "policy bind",
	"server/internal/lint/templates.go":                    "edit, pause, resize",
	"server/internal/lint/trials.go":                       "edit",
	"server/internal/operator/nodes.go":                    "token rotate-secret",
}

var (
	mentionStart = regexp.MustCompile("`?\\bpermitd ")
	// mention matches a line that begins with "permitd", up to the end of a command in backticks or of a clause.
	mention = regexp.MustCompile("(?m)^(`?)permitd ([a-z%](?:[^`\n,;:|().]|\\.\\w)*)")
	// argument matches what follows a command in prose and still belongs to it: a flag, a placeholder or a file.
	argument = regexp.MustCompile(`^(-|[A-Z]{2}|%|\w+\.\w)`)
)

func TestEachCommandInAMessageExistsAndChangesSomethingOnlyIfItIsListed(t *testing.T) {
	t.Parallel()
	root := tree.New("test")
	changing := map[string]string{}
	for file, messages := range readMessages(t, "permitd ") {
		var named []string
		lines := mentionStart.ReplaceAllString(strings.Join(messages, "\n"), "\n$0")
		for _, match := range mention.FindAllStringSubmatch(lines, -1) {
			command := resolveMention(t, root, file, match[2], match[1] == "`")
			if command != "" && !slices.Contains(showingCommands, command) {
				named = append(named, command)
			}
		}
		slices.Sort(named)
		if named != nil {
			changing[file] = strings.Join(slices.Compact(named), ", ")
		}
	}
	if diff := cmp.Diff(advisedChanges, changing); diff != "" {
		t.Errorf("the commands that change something (-in advisedChanges +in the messages):\n%s", diff)
	}
}

// resolveMention returns the command with which text begins, such as "policy log", or "" for prose such as "permitd is
// unavailable". It checks that the flags exist, and that a command which only shows has its arguments.
func resolveMention(t *testing.T, root *cobra.Command, file, text string, inBackticks bool) string {
	cmd, words := root, strings.Fields(text)
	for len(words) > 0 {
		sub, _, err := cmd.Find(words[:1])
		if err != nil || sub == cmd {
			break
		}
		cmd, words = sub, words[1:]
	}
	isUnknown := cmd == root || cmd.HasSubCommands() && len(words) > 0 && !argument.MatchString(words[0])
	if inBackticks && isUnknown {
		t.Errorf("%s: got `permitd %s`, want a command that exists", file, text)
	}
	if end := slices.IndexFunc(words, func(w string) bool { return !argument.MatchString(w) }); end >= 0 && !inBackticks {
		words = words[:end]
	}
	cmd.InitDefaultHelpFlag()
	for _, word := range words {
		flag, _, _ := strings.Cut(word, "=")
		if name, isFlag := strings.CutPrefix(flag, "--"); isFlag && name != "" && cmd.Flag(name) == nil {
			t.Errorf("%s: got %q, want a flag that %s has", file, word, cmd.CommandPath())
		}
	}
	command := strings.TrimSpace(strings.TrimPrefix(cmd.CommandPath(), "permitd"))
	hasArgument := slices.ContainsFunc(words, func(word string) bool { return word[0] != '-' })
	if slices.Contains(showingCommands, command) && !hasArgument && cmd.ValidateArgs(nil) != nil {
		t.Errorf("%s: got \"permitd %s\", want the arguments of %q", file, text, cmd.Use)
	}
	return command
}

// readMessages returns the alert rules, and the texts in the program's source that contain part, by file. It leaves out
// permitd why.
func readMessages(t *testing.T, part string) map[string][]string {
	const alerts = "deploy/prometheus/permitd.rules.yml"
	root := os.DirFS("../../..")
	messages := map[string][]string{alerts: {readFile(t, "../../../"+alerts)}}
	for _, folder := range []string{"engine", "policies", "server"} {
		testenv.NoError(t, fs.WalkDir(root, folder, func(file string, _ fs.DirEntry, err error) error {
			isSource := strings.HasSuffix(file, ".go") && !strings.HasSuffix(file, "_test.go")
			if err != nil || !isSource || strings.HasPrefix(file, "server/internal/why/") {
				return err
			}
			source, err := parser.ParseFile(token.NewFileSet(), "../../../"+file, nil, parser.SkipObjectResolution)
			testenv.NoError(t, err)
			ast.Inspect(source, func(n ast.Node) bool {
				text := textIn(n)
				if strings.Contains(text, part) {
					messages[file] = append(messages[file], text)
					return false
				}
				return !isHelp(n)
			})
			return nil
		}))
	}
	return messages
}

// textIn returns the text of a string, a sum of strings, or a call of shellword.Command. Any other part becomes "%s".
func textIn(n ast.Node) string {
	switch n := n.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(n.Value) // A number has no text.
		return text
	case *ast.BinaryExpr:
		if n.Op == token.ADD {
			return textIn(n.X) + textIn(n.Y)
		}
	case *ast.CallExpr:
		f, ok := n.Fun.(*ast.SelectorExpr)
		if ok && nameOf(f.X) == "shellword" && strings.HasPrefix(nameOf(f), "Command") {
			words := []string{"`permitd"}
			for _, arg := range n.Args {
				words = append(words, textIn(arg))
			}
			return strings.Join(words, " ") + "`"
		}
	}
	return "%s"
}

// isHelp reports whether n sets the help of a command, or defines a flag.
func isHelp(n ast.Node) bool {
	var target ast.Node
	switch n := n.(type) {
	case *ast.KeyValueExpr:
		target = n.Key
	case *ast.AssignStmt:
		target = n.Lhs[0]
	case *ast.ValueSpec:
		target = n.Names[0]
	case *ast.CallExpr:
		return strings.HasSuffix(nameOf(n.Fun), "Var")
	}
	return slices.Contains([]string{"Short", "Long", "Example", "example"}, nameOf(target))
}

// nameOf returns "b" for the expressions b and a.b, and otherwise "".
func nameOf(n ast.Node) string {
	switch n := n.(type) {
	case *ast.Ident:
		return n.Name
	case *ast.SelectorExpr:
		return n.Sel.Name
	}
	return ""
}
