package pagetests

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/web"
)

// manualPage is a page of the manual as permitd serves it.
type manualPage struct {
	// path is relative to /docs/.
	path string
	// body is the HTML of the page's text, without the navigation.
	body string
}

// manualPages returns the page of each Markdown file in docs/, by the file's name without its ending.
func manualPages(t *testing.T) map[string]*manualPage {
	t.Helper()
	pages, err := fetchManual()
	testenv.NoError(t, err)
	if len(pages) == 0 {
		t.Fatal("got no pages, want those in docs/")
	}
	return pages
}

var fetchManual = sync.OnceValues(func() (map[string]*manualPage, error) {
	handler := web.Handler()
	article := regexp.MustCompile(`(?s)<article>(.*?)<\w+ class="turn"`)
	pages := map[string]*manualPage{}
	files, _ := filepath.Glob("../docs/*.md") // The pattern is valid.
	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".md")
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, httptest.NewRequest("GET", "/docs/"+strings.TrimPrefix(pathOf(name), "./"), nil))
		text := article.FindStringSubmatch(response.Body.String())
		if response.Code != http.StatusOK || text == nil {
			return nil, fmt.Errorf("%s: got status %d, want a page; is it listed in docs.go?", file, response.Code)
		}
		pages[name] = &manualPage{path: pathOf(name), body: text[1]}
	}
	return pages, nil
})

// pathOf returns the link to a page from any other page.
func pathOf(name string) string {
	if name == "index" {
		return "./"
	}
	return name
}

func readPage(t testing.TB, file string) []byte {
	t.Helper()
	page, err := os.ReadFile(file)
	testenv.NoError(t, err)
	return page
}
