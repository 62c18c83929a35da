package web

import (
	"fmt"
	"html"
	"regexp"
	"strings"

	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/renderer"
	"github.com/yuin/goldmark/util"
)

// codeRenderer writes the manual's fenced blocks of code. A block that begins with "```go main.go" gets the caption
// main.go.
type codeRenderer struct{}

// RegisterFuncs implements [renderer.NodeRenderer].
func (codeRenderer) RegisterFuncs(r renderer.NodeRendererFuncRegisterer) {
	r.Register(ast.KindFencedCodeBlock, renderCode)
}

var (
	// prompted matches a command of a transcript, with its continuation lines.
	prompted = regexp.MustCompile(`(?m)(^|>)\$ ((?:.*\\\n)*.*)`)
	// testNote matches the notes that name no file, but tell pagetests/manual_commands_test.go how to run a block.
	testNote = regexp.MustCompile(`^(unchecked|varies|@.*)$`)
)

// markCommands sets the commands of a transcript apart from their output. The style sheet draws the prompt, so that
// nobody copies it.
func markCommands(markup string) string { return prompted.ReplaceAllString(markup, "$1<kbd>$2</kbd>") }

func renderCode(w util.BufWriter, source []byte, n ast.Node, entering bool) (ast.WalkStatus, error) {
	if !entering {
		return ast.WalkContinue, nil
	}
	var language, note string
	if info := n.(*ast.FencedCodeBlock).Info; info != nil {
		language, note, _ = strings.Cut(html.EscapeString(string(info.Value(source))), " ")
	}
	code := string(util.EscapeHTML(n.Lines().Value(source)))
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
