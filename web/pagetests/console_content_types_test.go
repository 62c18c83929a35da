package pagetests

import (
	"mime"
	"net/http/httptest"
	"path"
	"testing"

	"github.com/permitd/permitd/web"
)

func TestContentTypesDoNotDependOnTheSystem(t *testing.T) {
	// Not parallel: it changes the types of the process, as the registry of Windows does.
	handler := web.Handler()
	for file, want := range map[string]string{
		"/vendor/preact.mjs": "text/javascript; charset=utf-8",
		"/app.js":            "text/javascript; charset=utf-8",
		"/console.css":       "text/css; charset=utf-8",
		"/icon.svg":          "image/svg+xml",
		"/docs/search.json":  "application/json",
	} {
		extension := path.Ext(file)
		before := mime.TypeByExtension(extension)
		t.Cleanup(func() { _ = mime.AddExtensionType(extension, before) })
		if err := mime.AddExtensionType(extension, "application/x-wrong"); err != nil {
			t.Fatal(err)
		}
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest("GET", file, nil))
		if got := w.Header().Get("Content-Type"); got != want {
			t.Errorf("%s is %s, want %s", file, got, want)
		}
	}
}
