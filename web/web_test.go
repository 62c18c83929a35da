package web

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// releasedNames are the pages and files below /docs/ that people may have linked to.
const releasedNames = `style.css search.js search.json explorer.js
	alerts api api-admin api-keys api-retries backups benchmarks changing-limits channel ci-locks clients commands configuration
	console cron definitions editor-lock explorer glossary go gpus guarantees hard-limits history how-it-works install
	interactive-first java javascript kubernetes leases limits limits-in-git middleware model-apis monitoring one-leader openai
	operating overload performance policies policy-abi policy-testing policy-writing proxy python queue rates readers-writer recipes
	redis redis-failures redis-maintenance redis-sentinel run security semaphores sizing tenants troubleshooting tutorial upgrading
	upgrading-older workers writing-a-client`

func TestEveryReleasedAddressOfTheManualEndsAtAPageAndItsSection(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.StripPrefix("/below", Handler()))
	defer server.Close()
	addresses := []string{"/docs", "/docs/"}
	for name := range strings.FieldsSeq(releasedNames) {
		addresses = append(addresses, "/docs/"+name)
	}
	for _, address := range addresses {
		answer, err := testenv.HTTP.Get(server.URL + "/below" + address)
		if err != nil {
			t.Fatal(err)
		}
		html, err := io.ReadAll(answer.Body)
		_ = answer.Body.Close()
		at := answer.Request.URL // after redirects
		if err != nil || answer.StatusCode != http.StatusOK {
			t.Errorf("%s leads to %s: got %s and the error %v, want 200", address, at, answer.Status, err)
		}
		if id := at.Query().Get("section"); id != "" && !strings.Contains(string(html), ` id="`+id+`"`) {
			t.Errorf("%s leads to %s, which has no such section", address, at)
		}
	}
}

// documents returns the pages of the manual, and the other Markdown files that people read in the repository.
func documents() []string {
	files, _ := filepath.Glob("docs/*.md") // The patterns are valid.
	for _, dirs := range []string{"../", "../*/", "../*/*/", "../*/*/*/"} {
		for _, name := range []string{"README.md", "RATIONALE.md", "PROTOCOL.md"} {
			found, _ := filepath.Glob(dirs + name)
			files = append(files, found...)
		}
	}
	return append(files, "../ARCHITECTURE.md", "../CHANGELOG.md", "../CONTRIBUTING.md")
}

func TestEveryPageIsListedAndEveryLinkLeadsSomewhere(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("docs/*.md")
	if err != nil || len(files) != len(manual()) {
		t.Errorf("got %d files, %d pages and the error %v, want a page for each file", len(files), len(manual()), err)
	}
	for _, file := range documents() {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, link := range regexp.MustCompile(`\]\(([^)]+)\)`).FindAllStringSubmatch(string(text), -1) {
			to, section, _ := strings.Cut(link[1], "#")
			if strings.Contains(to, "://") {
				continue
			}
			path := filepath.Join(filepath.Dir(file), to)
			if to == "" {
				path = file
			}
			if _, err := os.Stat(path); err != nil || section != "" && !hasAnchor(t, path, section) {
				t.Errorf("%s: %s leads nowhere", file, link[1])
			}
		}
	}
}

var (
	fencedCode      = regexp.MustCompile("(?ms)^```.*?^```")
	markdownHeading = regexp.MustCompile(`(?m)^#+ (.*)`)
	punctuation     = regexp.MustCompile(`[^\pL\pN_ -]`)
)

// hasAnchor looks into a page of the manual as permitd serves it, and into any other file as GitHub shows it.
func hasAnchor(t *testing.T, file, anchor string) bool {
	t.Helper()
	if p := manual()[strings.TrimSuffix(filepath.Base(file), ".md")]; p != nil {
		return strings.Contains(string(p.Body), ` id="`+anchor+`"`)
	}
	headings := markdownHeading.FindAllStringSubmatch(fencedCode.ReplaceAllString(string(readPage(t, file)), ""), -1)
	return slices.ContainsFunc(headings, func(h []string) bool {
		return strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-") == anchor
	})
}

func TestTheNextLinksLeadThroughAllPagesAndThePreviousLinksBack(t *testing.T) {
	t.Parallel()
	var pages []*page
	for _, part := range contents {
		for _, name := range part.names {
			pages = append(pages, manual()[name])
		}
	}
	for i, p := range pages {
		var got, want []string
		if i > 0 {
			want = append(want, "prev", pages[i-1].Path)
		}
		if i < len(pages)-1 {
			want = append(want, "next", pages[i+1].Path)
		}
		for _, link := range regexp.MustCompile(`<a rel="(\w+)" href="(.*?)"`).FindAllStringSubmatch(string(p.html), -1) {
			got = append(got, link[1:]...)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s links to %v, want %v", p.Path, got, want)
		}
	}
}

func TestACommandIsMarkedWithItsContinuationLinesAndWithoutItsPrompt(t *testing.T) {
	t.Parallel()
	got := markCommands("<code>$ a \\\n  $1 &gt;$ x\ncosts $ 5 \\\n$ b\n</code>")
	if want := "<code><kbd>a \\\n  $1 &gt;$ x</kbd>\ncosts $ 5 \\\n<kbd>b</kbd>\n</code>"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// A proxy may serve permitd below a path, so no link may lead to the root.
func TestEveryPageIsFoundBelowAPath(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.StripPrefix("/below", Handler()))
	defer server.Close()
	found := map[string]bool{"/below/": true}
	for next := []string{"/below/"}; len(next) > 0; next = next[1:] {
		answer, err := testenv.HTTP.Get(server.URL + next[0])
		if err != nil {
			t.Fatal(err)
		}
		html, err := io.ReadAll(answer.Body)
		_ = answer.Body.Close()
		at := answer.Request.URL // after redirects
		if err != nil || answer.StatusCode != http.StatusOK || !strings.HasPrefix(at.Path, "/below/") {
			t.Errorf("%s: got %s and the error %v, want 200 at a path under /below/", at, answer.Status, err)
		}
		for _, link := range regexp.MustCompile(` href="([^"#]+)`).FindAllStringSubmatch(string(html), -1) {
			to, err := at.Parse(link[1])
			if err != nil {
				t.Error(err)
			} else if to.Host == at.Host && !found[to.Path] {
				found[to.Path] = true
				next = append(next, to.Path)
			}
		}
	}
	for _, p := range manual() {
		if !found[path.Join("/below/docs", p.Path)] && p.Path != "./" {
			t.Errorf("no link leads to %s", p.Path)
		}
	}
}

func TestAFileIsCompressedOnlyForThoseWhoTakeIt(t *testing.T) {
	t.Parallel()
	for accepted, want := range map[string]string{"": "", "br, gzip": "gzip", "gzip;q=0.5": "gzip", "gzip; q=0.0, br": ""} {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil)
		r.Header.Set("Accept-Encoding", accepted)
		fileHandler("a.js", nil, "").ServeHTTP(w, r)
		if got := w.Header().Get("Content-Encoding"); got != want {
			t.Errorf("Accept-Encoding %q: got the Content-Encoding %q, want %q", accepted, got, want)
		}
	}
}
