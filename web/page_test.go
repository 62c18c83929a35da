package web

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"

	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/deploy/testenv"
)

// edit opens a page of the documentation in two tabs: one person may edit, and when that one is gone, the next.
func (r *reader) edit(page string) {
	r.t.Helper()
	site := r.ports.Replace("http://localhost:8000/")
	if _, err := os.Stat(filepath.Join(r.dir, "backend.go")); err != nil { // nothing serves it yet
		site += page
		l, err := net.Listen("tcp", r.ports.Replace("127.0.0.1:8000"))
		if err != nil {
			r.t.Fatal(err)
		}
		files := httptest.NewUnstartedServer(http.FileServer(http.Dir(r.dir)))
		files.Listener = l
		files.Start()
		r.t.Cleanup(files.Close)
	}
	testenv.Await(r.t, site+" answers", func() (any, bool) {
		answer, err := testenv.HTTP.Get(site)
		return err, err == nil && answer.Body.Close() == nil
	})
	if page == "editor-lock.html" {
		r.editByName(site)
		return
	}
	first := opens(r.t, site)
	first.sees("You may edit.")
	second := opens(r.t, site)
	second.sees("Somebody else is editing.")
	first.close()
	second.sees("You may edit.")
}

// editByName does what the guide to the editor lock lists: the page names the holder, and asks for the lock again after Back.
func (r *reader) editByName(site string) {
	r.t.Helper()
	const locked = `document.querySelector("textarea").disabled`
	anna := opens(r.t, site+"?name=Anna")
	anna.sees("You may edit.")
	ben := opens(r.t, site+"?name=Ben")
	ben.sees("Anna is editing.")
	ben.until(locked)

	anna.does(chromedp.Evaluate[chromedp.Void]("void (window.notReloaded = true)"), chromedp.Navigate(r.ports.Replace("http://localhost:8000/")))
	ben.sees("You may edit.")

	anna.does(chromedp.Evaluate[chromedp.Void]("history.back()"))
	anna.sees("Ben is editing.")
	anna.until(locked)
	if anna.says("String(window.notReloaded)") != "true" {
		r.t.Error("Back loaded the page again, so the back/forward cache was not tested")
	}

	ben.close()
	anna.sees("You may edit.")
	anna.until("!" + locked)
}
