package web

import (
	"bytes"
	"encoding/json"
	"html"
	"html/template"
	"maps"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/yuin/goldmark/v2/ast"
	"github.com/yuin/goldmark/v2/extension"
	tables "github.com/yuin/goldmark/v2/extension/ast"
	"github.com/yuin/goldmark/v2/parser"
	htmlrenderer "github.com/yuin/goldmark/v2/renderer/html"
	"github.com/yuin/goldmark/v2/text"
)

// This file renders the manual from the Markdown in docs/, and serves it with the text for its search.

// contents lists the files in docs/ as the navigation shows them.
var contents = []struct {
	title string
	names []string
}{
	{"Start", []string{"index", "tutorial", "limits"}},
	{"Concepts", []string{"semaphores", "leases", "queue", "rates", "tenants", "retries", "policies", "guarantees"}},
	{"Calling permitd", []string{"run", "clients", "python", "javascript", "go", "java", "api", "channel", "explorer"}},
	{"Guides", []string{"web-routes", "spring", "scripts", "proxy", "model-apis", "policy-writing"}},
	{"Operating", []string{
		"operating", "redis", "security", "monitoring", "alerts", "troubleshooting", "stepping-in", "data-loss",
		"moving", "upgrading", "performance",
	}},
	{"Reference", []string{"definitions", "commands", "errors", "glossary"}},
}

// handleDocs adds the routes of the manual and of search.json to mux. Both are rendered on the first request, so that a
// server starts sooner.
func handleDocs(mux *http.ServeMux) {
	handle := func(path string, build func() http.Handler) {
		handler := sync.OnceValue(build)
		mux.HandleFunc("GET /docs/"+path, func(w http.ResponseWriter, r *http.Request) { handler().ServeHTTP(w, r) })
	}
	for _, part := range contents {
		for _, name := range part.names {
			csp := docsCSP
			if name == "explorer" {
				csp = explorerCSP
			}
			// The index page has the path "./". Its pattern is {$}, which matches only /docs/ itself.
			pattern := strings.Replace(pathOf(name+".md"), "./", "{$}", 1)
			handle(pattern, func() http.Handler { return fileHandler(".html", manual()[name].html, csp) })
		}
	}
	handle("search.json", func() http.Handler { return fileHandler(".json", searchText(), "") })
	mux.HandleFunc("GET /docs/", serveMissingPage)
	mux.Handle("GET /docs", redirectTo("docs/"))
	// A browser keeps the fragment of /problems#KIND only if the redirect has none, so the kinds need a whole page.
	mux.Handle("GET /problems", redirectTo("docs/errors"))
}

// redirectTo answers with a relative address. http.RedirectHandler would make the address absolute, which is wrong
// where a proxy serves permitd below a path.
func redirectTo(address string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Location", address)
		w.WriteHeader(http.StatusFound)
	}
}

// serveMissingPage answers an unknown address below /docs/. A browser gets a page with the navigation and the search.
func serveMissingPage(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Vary", "Accept")
	depth := strings.Count(strings.TrimPrefix(r.URL.EscapedPath(), "/docs/"), "/")
	switch {
	case !strings.Contains(r.Header.Get("Accept"), "text/html"):
		http.NotFound(w, r)
	case depth > 0: // The links of a page work only directly below /docs/. So /docs/api/ leads to /docs/api.
		redirectTo(strings.Repeat("../", depth)+path.Base(r.URL.EscapedPath()))(w, r)
	default:
		h.Set("Content-Type", contentTypes[".html"])
		h.Set("Content-Security-Policy", docsCSP)
		w.WriteHeader(http.StatusNotFound)
		_, _ = w.Write(missingPage()) // A client that has left needs no page.
	}
}

var missingPage = sync.OnceValue(func() []byte {
	return render(&page{
		Title: "Page not found",
		Body: `<h1>Page not found</h1><p>The manual has no page at this address. ` +
			`Use the search or the menu, or <a href="./">begin at the first page</a>.</p>`,
		Parts: manual()["index"].Parts,
	})
})

// page is a page of the documentation. The exported fields are for the template.
type page struct {
	// Path is below /docs/, so it is also a relative link from any other page.
	Path     string
	Title    string
	Sections []section
	Body     template.HTML
	// Part is the title of the part that has this page.
	Part string
	// Parts lists all parts of the manual.
	Parts []*part

	Previous, Next *page

	html []byte
}

type section struct{ ID, Title string }

type part struct {
	Title string
	Pages []*page
}

// manual renders all pages on its first call, and returns them by name. It panics if a page is missing or cannot be
// rendered. The pages are embedded, so the tests find that before a user can.
var manual = sync.OnceValue(func() map[string]*page {
	pages := map[string]*page{}
	var parts []*part
	var previous *page
	for _, c := range contents {
		group := &part{Title: c.title}
		for _, name := range c.names {
			p := parse(name)
			p.Part = c.title
			if previous != nil {
				p.Previous, previous.Next = previous, p
			}
			pages[name] = p
			previous = p
			group.Pages = append(group.Pages, p)
		}
		parts = append(parts, group)
	}
	for _, p := range pages {
		p.Parts = parts
		p.html = render(p)
	}
	return pages
})

var frame = sync.OnceValue(func() *template.Template {
	return template.Must(template.ParseFS(files, "docs/page.html"))
})

// render returns the HTML of a page with its frame, which has the navigation.
func render(p *page) []byte {
	var whole bytes.Buffer
	if err := frame().Execute(&whole, p); err != nil {
		panic(err)
	}
	return whole.Bytes()
}

// passage is what a search finds: the text from one heading to the next, or a table row that has an anchor.
type passage struct {
	Link    string `json:"id"`
	Page    string `json:"page"`
	Heading string `json:"heading"`
	Text    string `json:"text"`
	// Cited has the texts of the links to this passage. The search uses them as keywords, which distinguish the
	// explanation of a thing from a mere mention. If a word finds the wrong passage, put the word into the heading of
	// the right passage.
	Cited string `json:"cited"`
}

var (
	heading = regexp.MustCompile(`<(?:h\d|tr) id="([^"]*)">\s*(.*?)</(?:h\d|td)>`)
	link    = regexp.MustCompile(`(?s)<a href="([^"]*)">(.*?)</a>`)
	tag     = regexp.MustCompile(`<[^>]*>`)
)

// searchText returns all passages as JSON, for docs/search.js.
func searchText() []byte {
	plain := func(markup string) string {
		return strings.Join(strings.Fields(html.UnescapeString(tag.ReplaceAllString(markup, ""))), " ")
	}
	// The pages are sorted, so that every server has the same ETag.
	pages := slices.SortedFunc(maps.Values(manual()), func(a, b *page) int { return strings.Compare(a.Path, b.Path) })
	cited := map[string]string{}
	for _, p := range pages {
		for _, a := range link.FindAllStringSubmatch(string(p.Body), -1) {
			target, linkText := a[1], a[2]
			cited[target] += linkText + " "
		}
	}
	var passages []passage
	for _, p := range pages {
		texts := heading.Split(string(p.Body), -1)[1:] // texts[i] is the text below heading i.
		for i, h := range heading.FindAllStringSubmatch(string(p.Body), -1) {
			anchor, title := h[1], h[2]
			id := p.Path + "#" + anchor
			if i == 0 { // Links to the whole page count for its first passage.
				cited[id] += cited[p.Path]
			}
			passages = append(passages, passage{
				Link: id, Page: p.Title, Heading: plain(title), Text: plain(texts[i]), Cited: plain(cited[id]),
			})
		}
	}
	encoded, err := json.Marshal(passages)
	if err != nil {
		panic(err)
	}
	return encoded
}

// accessibility adapts a page to keyboards and screen readers. Code blocks and tables can take the focus, so that the
// arrow keys scroll them. An empty header cell becomes a plain cell, so that it is not announced as a header.
var accessibility = strings.NewReplacer(
	"<pre>", `<pre tabindex="0">`,
	"<table>", `<table tabindex="0">`,
	"<th></th>", "<td></td>",
)

// inlineMarkup matches a backtick or a Markdown link, and captures the link's text.
var inlineMarkup = regexp.MustCompile("`" + `|\[(.*?)\][(\[].*?[)\]]`)

// repositoryLink matches a link to a file outside the manual, and captures the link's text. A server has no such file,
// so its manual shows only that text.
var repositoryLink = regexp.MustCompile(`(?s)<a href="\.\./[^"]*">(.*?)</a>`)

// parse reads the Markdown of a page, and returns the page with its title, its sections and its body in HTML.
func parse(name string) *page {
	source := read("docs/" + name + ".md")
	p := &page{Path: pathOf(name + ".md")}
	document := parser.New(parser.WithAutoHeadingID(), parser.WithExtensions(extension.NewTableParser())).Parse(source)
	titleOf := func(n ast.Node) string {
		return inlineMarkup.ReplaceAllString(text.NewLines(n.(ast.BlockNode).Source()).Str(source), "$1")
	}
	// Walk only returns the errors of its callback, which has none.
	_ = ast.Walk(document, func(n ast.Node, entering bool) (ast.WalkStatus, error) {
		if !entering {
			return ast.WalkContinue, nil
		}
		switch n := n.(type) {
		case *ast.Link:
			n.Destination = text.NewSingleLineValue(pathOf(n.Destination.Value(source)), text.IdentityDecoder)
		case *ast.Heading:
			id, _ := n.Attribute("id")
			switch n.Level {
			case 1:
				p.Title = titleOf(n)
			case 2:
				p.Sections = append(p.Sections, section{id.Value(source), titleOf(n)})
			}
		case *tables.TableRow: // A phone shows the cells below each other, so each cell needs its column's header.
			header := n.Parent().PreviousSibling().FirstChild()
			// The row of each kind has that kind as its anchor. The Markdown may have no HTML, so in a repository's
			// viewer such a link opens the top of the page.
			if name == "errors" {
				n.SetAttribute("id", text.NewMultiLineValue(titleOf(n.FirstChild()), text.IdentityDecoder))
			}
			for cell := n.FirstChild(); cell != nil; cell, header = cell.NextSibling(), header.NextSibling() {
				cell.SetAttribute("data-header", text.NewMultiLineValue(titleOf(header), text.IdentityDecoder))
			}
		}
		return ast.WalkContinue, nil
	})
	renderer := htmlrenderer.New(
		htmlrenderer.WithExtensions(extension.NewTableHTMLRenderer()),
		htmlrenderer.WithNodeRenderer(ast.KindCodeBlock, htmlrenderer.NodeRendererFunc(renderCode)),
	)
	var body bytes.Buffer
	if err := renderer.Render(&body, source, document); err != nil {
		panic(err)
	}
	p.Body = template.HTML(accessibility.Replace(repositoryLink.ReplaceAllString(body.String(), "$1")))
	return p
}

// pathOf turns a link between the files, api.md#leases, into one between the pages: api#leases.
func pathOf(link string) string {
	file, section, found := strings.Cut(link, "#")
	name, isPage := strings.CutSuffix(file, ".md")
	switch {
	case !isPage:
		return link
	case name == "index":
		name = "./"
	}
	if found {
		name += "#" + section
	}
	return name
}
