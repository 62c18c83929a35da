// Package web is what people see in a browser: the console at /, and the documentation at /docs/. The console is the
// files in console/ as they are, without a build step, and the libraries in vendor/. The JavaScript client in static/
// is served beside them. The source of the documentation is the Markdown in docs/, whose commands and programs are run
// by the tests.
package web

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"fmt"
	"io/fs"
	"net/http"
	"path"
	"regexp"
	"strings"
	"sync"
	"time"
)

//go:embed console docs static vendor/*.mjs vendor/*.js vendor/*.css vendor/*.LICENSE
var files embed.FS

// These are the values of the Content-Security-Policy (CSP) header. No page may load anything from another host. The
// only inline script is the console's import map, which consoleCSP allows by its hash.
const (
	baseCSP = "default-src 'none'; script-src 'self'; connect-src 'self'; " +
		"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
	docsCSP = baseCSP + "style-src 'self'; img-src 'self'"
	// explorerCSP allows inline styles and data: images, which only the API explorer needs, for Swagger UI.
	explorerCSP = baseCSP + "style-src 'self' 'unsafe-inline'; img-src 'self' data:"
	consoleCSP  = "default-src 'none'; script-src 'self' 'sha256-%s'; style-src 'self'; " +
		"img-src 'self' data:; font-src 'self'; " +
		"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
		"require-trusted-types-for 'script'; trusted-types 'none'"
)

var importMap = regexp.MustCompile(`(?s)<script type="importmap">(.*?)</script>`)

// Handler serves the console at / and the documentation at /docs/. All links are relative, so it also works behind a
// proxy that serves permitd below a path.
func Handler() http.Handler {
	mux := http.NewServeMux()
	// With preload links, a browser fetches all of the console's modules at once, instead of import by import.
	var preloadLinks strings.Builder
	assets := list("console", "static", "vendor", "docs/style.css", "docs/search.js", "docs/copy.js",
		"docs/highlight.js", "docs/explorer.js", "docs/pictures")
	for _, name := range assets {
		urlPath := strings.TrimPrefix(strings.TrimPrefix(name, "console/"), "static/")
		mux.Handle("GET /"+urlPath, fileHandler(name, read(name), ""))
		isConsoleScript := strings.HasPrefix(name, "console/") && strings.HasSuffix(name, ".js") ||
			name == "static/permitd.js"
		if strings.HasSuffix(name, ".mjs") || isConsoleScript {
			fmt.Fprintf(&preloadLinks, "<link rel=\"modulepreload\" href=%q>\n", urlPath)
		}
	}
	index := bytes.Replace(read("console/index.html"), []byte("</head>"), []byte(preloadLinks.String()+"</head>"), 1)
	sum := sha256.Sum256(importMap.FindSubmatch(index)[1])
	csp := fmt.Sprintf(consoleCSP, base64.StdEncoding.EncodeToString(sum[:]))
	mux.Handle("GET /{$}", fileHandler("index.html", index, csp))
	handleDocs(mux)
	return mux
}

// list returns the embedded files at and below some paths.
func list(roots ...string) (names []string) {
	for _, root := range roots {
		// Embedded files can always be read.
		_ = fs.WalkDir(files, root, func(name string, entry fs.DirEntry, err error) error {
			if err == nil && !entry.IsDir() {
				names = append(names, name)
			}
			return err
		})
	}
	return names
}

func read(name string) []byte {
	text, err := files.ReadFile(name)
	if err != nil {
		panic(err)
	}
	return text
}

var refusesGzip = regexp.MustCompile(`(?i)gzip\s*;\s*q=0[.0]*\s*(,|$)`)

// contentTypes replaces package mime, which takes the types from the system. The registry of Windows often has wrong
// ones, and browsers then refuse the console's scripts.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".mjs":  "text/javascript; charset=utf-8",
	".cjs":  "text/javascript; charset=utf-8",
	".json": "application/json",
	".png":  "image/png",
	".svg":  "image/svg+xml",
}

// fileHandler serves text, with gzip if the client accepts that. The extension of name selects the content type, and
// csp is the Content-Security-Policy, or "" for none. Browsers cache the file, and revalidate it by its ETag on each
// use.
func fileHandler(name string, text []byte, csp string) http.Handler {
	sum := sha256.Sum256(text)
	etag := fmt.Sprintf(`W/"%x"`, sum[:8])
	compressed := sync.OnceValue(func() []byte {
		var b bytes.Buffer
		z := gzip.NewWriter(&b)
		_, _ = z.Write(text) // Writing to a bytes.Buffer cannot fail.
		_ = z.Close()
		return b.Bytes()
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		body := text
		h.Set("Content-Type", cmp.Or(contentTypes[path.Ext(name)], "text/plain; charset=utf-8"))
		h.Set("ETag", etag)
		h.Set("Cache-Control", "no-cache")
		h.Set("Vary", "Accept-Encoding")
		if csp != "" {
			h.Set("Content-Security-Policy", csp)
		}
		encodings := r.Header.Get("Accept-Encoding")
		if strings.Contains(encodings, "gzip") && !refusesGzip.MatchString(encodings) {
			h.Set("Content-Encoding", "gzip")
			body = compressed()
		}
		http.ServeContent(w, r, path.Base(name), time.Time{}, bytes.NewReader(body))
	})
}
