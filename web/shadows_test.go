package web

import (
	"crypto/sha256"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

func TestEachShadowHasItsOwnComparisonAndKeepsItsSettings(t *testing.T) {
	t.Parallel()
	s := serve(t)
	const shadow = `"shadow":{"name":"builtin:size","config":"rows %d","on_fault":"allow_requested","timeout":"500ms"}}`
	s.asks("PUT", "semaphores/db", fmt.Sprintf(`{"limit":5,"policy":{"name":"builtin:size","config":"rows 90","isolation":"fresh","timeout":"400ms"},`+shadow, 1))
	s.asks("PUT", "semaphores/other", fmt.Sprintf(`{"limit":5,`+shadow, 2))
	s.asks("POST", "semaphores/db/acquire", "holder=anna&attr.rows=90")
	v := opens(t, s.url+"/#/policies/builtin:size")
	v.sees("1 of 1 request differently since", "refused: 90 permits", "0 of 0 requests differently since")
	v.until(`/Refused, was allowed\s+1/.test(document.body.innerText)`)
	v.pictures("shadows")
	v.clicksOn(".comparison .main")
	v.sees("allow what it asked for")
	v.pictures("enforce-shadow")
	v.clicks("Enforce the version")
	v.until(`document.querySelectorAll(".comparison").length === 1`)
	if db := s.asks("GET", "semaphores/db", ""); !strings.Contains(db, `"policy":{"name":"builtin:size","config":"rows 1","on_fault":"allow_requested","timeout":"500ms"}`) {
		t.Errorf("the policy should be what the shadow was: %s", db)
	}
	v.clicks("Stop comparing…")
	v.sees("Unbind builtin:size from other?")
	if other := s.asks("GET", "semaphores/other", ""); !strings.Contains(other, "rows 2") || strings.Contains(other, `"policy"`) {
		t.Errorf("the other shadow should be as it was: %s", other)
	}
	v.clicks("Remove the shadow")
	v.until(`!document.querySelector(".comparison")`)
}

func TestAPolicysPageBeginsWithItsCallsAndEachRowHasItsOwnCounts(t *testing.T) {
	t.Parallel()
	s := serve(t)
	var versions []string
	for _, file := range []string{"testdata/crash-rust.wasm", "guests/c/size.wasm"} {
		module, err := os.ReadFile("../policies/" + file)
		if err != nil {
			t.Fatal(err)
		}
		s.asks("PUT", "policies/batch", string(module))
		versions = append(versions, fmt.Sprintf("%x", sha256.Sum256(module)))
	}
	s.asks("PUT", "semaphores/db", `{"limit":99,"policy":{"name":"batch","config":"rows 10","timeout":"500ms"},
		"shadow":{"name":"batch","version":"`+versions[0]+`","timeout":"500ms"}}`)
	s.asks("PUT", "templates/jobs*", `{"limit":9,"policy":{"name":"batch","config":"# large jobs\nrows 500"}}`)
	for i := range 7 {
		s.asks("POST", "semaphores/db/acquire", fmt.Sprint("permits=2&ttl=1h&holder=job-", i))
	}
	v := opens(t, s.url+"/#/policies")
	hasRow := func(cells ...string) {
		t.Helper()
		v.until(`[...document.querySelector("table").rows].some(row => /` + strings.Join(cells, `\s+`) + `\s*$/.test(row.innerText))`)
	}
	hasRow("decides", versions[1][:8], "db", "7", "0", ".*s", "0")
	hasRow("shadow", versions[0][:8], "db", "7", "0", ".*s", "7 trap")
	v.pictures("policy-list")
	v.clicks("batch")
	hasRow("db", "decides", versions[1][:8], "rows 10", "7", "0", ".*s", "0")
	hasRow(`jobs\*`, "decides", versions[1][:8], "# large jobs · rows 500", "0", "0", "–", "0")
	v.until(`[...document.querySelectorAll("h2")].slice(0, 2).map(h => h.innerText).join() === "Calls,Versions of batch"`)
	v.until(`document.querySelectorAll(".comparison tbody tr").length === 5`)
	v.pictures("policy-page")
	v.clicks("Show the last 7")
	v.until(`document.querySelectorAll(".comparison tbody tr").length === 7`)
	v.does(chromedp.Navigate(s.url + "/#/policies/gone"))
	v.sees("There is no policy “gone”")
}

func TestAFailingPolicyIsReportedOnlyWhileItIsBoundAndAllWarningsOpen(t *testing.T) {
	t.Parallel()
	s := serve(t)
	upload := func(file string) {
		module, err := os.ReadFile("../policies/" + file)
		if err != nil {
			t.Fatal(err)
		}
		s.asks("PUT", "policies/p", string(module))
	}
	upload("testdata/crash-rust.wasm")
	s.asks("PUT", "semaphores/db", `{"limit":9,"shadow":{"name":"p"}}`)
	s.asks("POST", "semaphores/db/acquire", "permits=2&ttl=1h")
	v := opens(t, s.url)
	v.sees("shadow fails", "It failed on 1 of 1 request. No request is affected.")
	s.asks("PUT", "semaphores/db", `{"limit":9,"policy":{"name":"p","on_fault":"allow_requested"}}`)
	s.asks("POST", "semaphores/db/acquire", "permits=2&ttl=1h")
	v.sees("policy fails")
	upload("guests/c/starter.wasm")
	v.until(`!document.querySelector(".attention")`)

	for i := range 25 {
		path := fmt.Sprint("semaphores/lowered-", i)
		s.asks("POST", path+"/acquire", "limit=2&permits=2&ttl=1h")
		s.asks("PUT", path, "limit=1")
	}
	v.sees("And 20 more.")
	v.pictures("attention")
	v.clicks("Show all")
	v.until(`document.querySelectorAll(".attention .name").length === 25`)
	v.clicks("Show fewer")
	v.sees("And 20 more.")
}
