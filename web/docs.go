package web

import (
	"bytes"
	"encoding/json"
	"html"
	"html/template"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/text"
)

// contents lists the files in docs/ as the navigation shows them. People link to pages, so a released name must stay.
var contents = []struct {
	title string
	names []string
}{
	{"Start", []string{"index", "tutorial", "limits"}},
	{"Concepts", []string{"leases", "queue", "semaphores", "rates", "tenants", "policies", "guarantees"}},
	{"Guides", []string{"scripts", "programs", "model-apis", "proxy", "limits-in-git", "policy-writing"}},
	{"Languages", []string{"clients", "python", "javascript", "go", "java"}},
	{"Operating", []string{"troubleshooting", "operating", "security", "redis", "redis-failures", "backups", "monitoring", "performance", "upgrading"}},
	{"Reference", []string{"commands", "definitions", "api", "explorer", "channel", "glossary"}},
}

// handleDocs adds the pages and the text that their search reads. They are rendered for the first reader, so that a server starts sooner.
func handleDocs(mux *http.ServeMux) {
	handle := func(path string, build func() http.Handler) {
		handler := sync.OnceValue(build)
		mux.HandleFunc("GET /docs/"+path, func(w http.ResponseWriter, r *http.Request) { handler().ServeHTTP(w, r) })
	}
	for _, part := range contents {
		for _, name := range part.names {
			policy := docsPolicy
			if name == "explorer" {
				policy = explorerPolicy
			}
			handle(strings.Replace(pathOf(name+".md"), "./", "{$}", 1), func() http.Handler { return file(".html", manual()[name].html, policy) })
		}
	}
	handle("search.json", func() http.Handler { return file(".json", searchText(), "") })
	mux.HandleFunc("GET /docs", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Location", "docs/") // relative; http.Redirect would make it absolute
		w.WriteHeader(http.StatusFound)
	})
}

// page is a page of the documentation. The exported fields are for the template.
type page struct {
	Path     string // below /docs/, and so a relative link from any other page
	Title    string
	Sections []section
	Body     template.HTML
	Part     string  // the title of the part that has this page
	Parts    []*part // all of them

	html []byte
}

type section struct{ ID, Title string }

type part struct {
	Title string
	Pages []*page
}

// manual has all pages by their names. It panics on files that no test has seen.
var manual = sync.OnceValue(func() map[string]*page {
	pages := map[string]*page{}
	var parts []*part
	for _, c := range contents {
		group := &part{Title: c.title}
		for _, name := range c.names {
			pages[name] = parse(name)
			pages[name].Part = c.title
			group.Pages = append(group.Pages, pages[name])
		}
		parts = append(parts, group)
	}
	frame := template.Must(template.ParseFS(files, "docs/page.html"))
	for _, p := range pages {
		p.Parts = parts
		var whole bytes.Buffer
		if err := frame.Execute(&whole, p); err != nil {
			panic(err)
		}
		p.html = whole.Bytes()
	}
	return pages
})

// passage is what a search finds: the text from one heading to the next.
type passage struct {
	Link    string `json:"id"`
	Page    string `json:"page"`
	Heading string `json:"heading"`
	Text    string `json:"text"`
}

var (
	heading = regexp.MustCompile(`<h\d id="([^"]*)">(.*?)</h\d>`)
	tag     = regexp.MustCompile(`<[^>]*>`)
)

// searchText returns all passages as JSON, for docs/search.js.
func searchText() []byte {
	plain := func(markup string) string {
		return strings.Join(strings.Fields(html.UnescapeString(tag.ReplaceAllString(markup, ""))), " ")
	}
	var passages []passage
	for _, p := range manual() {
		texts := heading.Split(string(p.Body), -1)[1:]
		for i, h := range heading.FindAllStringSubmatch(string(p.Body), -1) {
			passages = append(passages, passage{p.Path + "#" + h[1], p.Title, plain(h[2]), plain(texts[i])})
		}
	}
	slices.SortFunc(passages, func(a, b passage) int { return strings.Compare(a.Link, b.Link) }) // every server has the same ETag
	encoded, err := json.Marshal(passages)
	if err != nil {
		panic(err)
	}
	return encoded
}

// forEverybody lets keys scroll code and tables that are too wide, and has no headers that say nothing.
var forEverybody = strings.NewReplacer("<pre>", `<pre tabindex="0">`, "<table>", `<table tabindex="0">`, "<th></th>", "<td></td>")

func parse(name string) *page {
	source := read("docs/" + name + ".md")
	p := &page{Path: pathOf(name + ".md")}
	markdown := goldmark.New(goldmark.WithExtensions(extension.Table), goldmark.WithParserOptions(parser.WithAutoHeadingID()))
	document := markdown.Parser().Parse(text.NewReader(source))
	_ = ast.Walk(document, func(n ast.Node, entering bool) (ast.WalkStatus, error) { // fails only if this function does
		switch n := n.(type) {
		case *ast.Link:
			if entering {
				n.Destination = []byte(pathOf(string(n.Destination)))
			}
		case *ast.Heading:
			id, _ := n.AttributeString("id")
			title := string(n.Lines().Value(source))
			switch {
			case !entering:
			case n.Level == 1:
				p.Title = strings.ReplaceAll(title, "`", "")
			case n.Level == 2:
				p.Sections = append(p.Sections, section{string(id.([]byte)), strings.ReplaceAll(title, "`", "")})
			}
		}
		return ast.WalkContinue, nil
	})
	var body bytes.Buffer
	if err := markdown.Renderer().Render(&body, source, document); err != nil {
		panic(err)
	}
	p.Body = template.HTML(forEverybody.Replace(body.String()))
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
