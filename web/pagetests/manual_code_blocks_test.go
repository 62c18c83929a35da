package pagetests

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server"
)

// blocksOf returns the code blocks of a Markdown page. A block's note is the text after its language, which for an
// example file is a name such as export.sh or Dockerfile. manualPages returns the same pages as HTML.

func TestEveryExampleFileHasItsNameAsACaption(t *testing.T) {
	t.Parallel()
	caption := regexp.MustCompile(`<figcaption><code>(.*?)</code>`)
	for name, p := range manualPages(t) {
		var got, want []string
		for _, b := range blocksOf(readPage(t, "../docs/"+name+".md")) {
			if strings.Contains(b.note, ".") || strings.HasSuffix(b.note, "file") {
				want = append(want, b.note)
			}
		}
		for _, match := range caption.FindAllStringSubmatch(p.body, -1) {
			got = append(got, match[1])
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s: captions (-want +got):\n%s", name, diff)
		}
	}
}

func TestCodeIsColouredAndKeepsItsText(t *testing.T) {
	t.Parallel()
	docs := serve(t).url + "/docs/"
	v := openTab(t, docs)
	for _, name := range []string{"java", "python", "proxy", "security"} {
		v.runActions(chromedp.Navigate(docs + name))
		for _, b := range blocksOf(readPage(t, "../docs/"+name+".md")) {
			if strings.Contains(b.note, ".") {
				const coloured = `[...document.querySelectorAll("figure pre code")].some(code =>
					code.textContent === %q && [...code.querySelectorAll("span")].some(span =>
						getComputedStyle(span).color !== getComputedStyle(code).color))`
				v.waitUntil(fmt.Sprintf(coloured, b.text))
			}
		}
	}
	v.pictures("docs-code") // This also checks the contrast in both themes.
}

func TestTheManualCopiesOverPlainHTTPWithAHostName(t *testing.T) {
	t.Parallel()
	s := serve(t, func(c *server.Config) { c.LocalOnly = false })
	v := openTab(t, strings.Replace(s.url, "127.0.0.1", hostName, 1)+"/docs/tutorial")
	v.waitUntil(`!navigator.clipboard`)
	// All tabs have one clipboard, so the test reads what the copy event takes, and keeps it from the clipboard.
	v.runActions(chromedp.Evaluate[chromedp.Void](`addEventListener("copy", event => {
		window.copied = event.target.value.slice(event.target.selectionStart, event.target.selectionEnd)
		event.preventDefault()
	})`))
	// A click from a script may not copy.
	v.runActions(chromedp.Focus(chromedp.CSS("pre:has(.language-console) + button")), chromedp.KeyEvent(kb.Enter))
	testenv.AwaitEqual(t, "the copied text", "permitd serve", func() string {
		return v.evalText(`String(window.copied)`)
	})
}
