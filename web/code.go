package web

import (
	"fmt"
	"html"
	"io"
	"regexp"
	"strings"

	"github.com/yuin/goldmark/v2/ast"
	"github.com/yuin/goldmark/v2/renderer"
	"github.com/yuin/goldmark/v2/util"
)

var (
	// prompted matches a command of a transcript, with its continuation lines.
	prompted = regexp.MustCompile(`(?m)(^|>)\$ ((?:.*\\\n)*.*)`)
	// testNote matches the notes that name no file, but tell pagetests/manual_commands_test.go how to run a block.
	testNote = regexp.MustCompile(`^(unchecked|varies|@.*)$`)
)

// markCommands sets the commands of a transcript apart from their output. The style sheet draws the prompt, so that
// nobody copies it.
func markCommands(markup string) string { return prompted.ReplaceAllString(markup, "$1<kbd>$2</kbd>") }

// renderCode writes a block of code. A block that begins with "```go main.go" gets the caption main.go.
func renderCode(w io.Writer, source []byte, n ast.Node, entering bool, _ renderer.Context) (ast.WalkStatus, error) {
	if !entering {
		return ast.WalkContinue, nil
	}
	block := n.(*ast.CodeBlock)
	language, note, _ := strings.Cut(html.EscapeString(block.Info.Str(source)), " ")
	code := string(util.EscapeHTML(block.Value.Bytes(source)))
	if language == "console" {
		code = markCommands(code)
	}
	markup := fmt.Sprintf(`<pre><code class="language-%s">%s</code></pre>`, language, code)
	if note != "" && !testNote.MatchString(note) {
		markup = fmt.Sprintf("<figure><figcaption><code>%s</code></figcaption>\n%s</figure>", note, markup)
	}
	_, err := fmt.Fprintln(w, markup)
	return ast.WalkContinue, err
}
