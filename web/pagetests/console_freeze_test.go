package pagetests

import (
	"fmt"
	"strings"
	"testing"
)

// A freeze pauses a template and all semaphores that match it, and a thaw resumes them. v is a browser tab, and
// v.pictures checks the page's accessibility and width. replay puts a proxy with fixed responses before the server.

func (p *permitd) assertPaused(name string, want bool) {
	p.t.Helper()
	got := p.mustRequest("GET", "semaphores/-?name="+name, "")
	if strings.Contains(got, `"paused":true`) != want {
		p.t.Errorf("got %s, want paused to be %t", got, want)
	}
}

func TestAnOperatorFreezesAndThawsATemplate(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/deploy%2F*", "limit=1")
	s.mustRequest("POST", "semaphores/deploy%2Fshop/acquire", "ttl=1h")
	s.mustRequest("PUT", "semaphores/deploy%2Fdb", "limit=1")
	s.mustRequest("PUT", "semaphores/deploy%2Fmail", "limit=1")
	s.mustRequest("PATCH", "semaphores/deploy%2Fmail", `{"paused":true,"pause_reason":"the disk is full"}`)
	v := openTab(t, s.url)
	v.click("deploy/*")
	v.click("Freeze…")
	v.typeInto("reason", "release 7")
	v.pictures("freeze")
	s.assertPaused("deploy/db", false)

	v.click("Pause all names")
	v.waitForText("Paused.", "by anonymous", "release 7")
	v.waitUntil(`!document.querySelector("dialog")`)
	s.assertPaused("deploy/db", true)
	s.assertPaused("deploy/shop", true)
	v.pictures("frozen")

	// An edit keeps the pause and its reason.
	v.click("Edit the template…")
	v.typeInto("limit", "2")
	v.click("Save the template")
	v.waitForText("of 2 used", "release 7", "Saved, with warnings") // The edit has not reached the declared names.
	v.look("missed")
	v.submitDialog("Close")
	v.click("Overview")
	v.waitForElementTexts("[aria-label=Templates] .tag", "paused")
	v.waitForElementTexts("[aria-label=Semaphores] .tag", "paused", "paused")
	v.pictures("overview")

	// A second freeze catches a name that was resumed for a hotfix.
	s.mustRequest("PATCH", "semaphores/deploy%2Fshop", `{"paused":false}`)
	v.click("deploy/*")
	v.click("Freeze again…")
	v.typeInto("reason", "incident")
	v.submitDialog("Pause all names")
	v.waitForText("incident")
	v.click("Freeze again…")
	v.click("Pause all names")
	v.waitForText("Nothing was changed")
	v.submitDialog("Close")
	v.click("Thaw…")
	s.assertPaused("deploy/shop", true)

	v.click("Resume all names")
	v.waitForElementTexts("dialog li", "deploy/mail, paused by anonymous: the disk is full")
	v.pictures("thawed")
	for _, name := range []string{"deploy/db", "deploy/shop", "deploy/mail"} {
		s.assertPaused(name, false)
	}
}

func TestAFreezeNamesTheTemplateThatItLeavesOpen(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/deploy%2F*", "limit=1")
	s.mustRequest("PUT", "templates/*%2Fproduction", "limit=1")
	v := openTab(t, s.url+"/#/?template=deploy/*")
	v.click("Freeze…")
	v.click("Pause all names")
	v.waitForText("Not all names are paused", "*/production")
}

func TestAFreezeThatStopsHalfwayAsksForARepetition(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/deploy%2F*", "limit=1")
	const halfway = `{"changed":[{"template":"deploy/*"}],"complete":false,"failure":{"detail":"there is no leader"}}`
	v := openTab(t, replay(t, s, map[string]string{"/v1/templates/-/pause-all": halfway})+"/#/?template=deploy/*")
	v.click("Freeze…")
	v.click("Pause all names")
	v.waitForText("stopped halfway", "there is no leader", "Pause all names")
}

// The freeze of deploy/* pauses a declared semaphore and one with a waiter. deploy/mail was paused before it.
func TestTheOverviewShowsEachPauseAndAFreezeAsOneRow(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/ci%2F*", "limit=1")
	s.mustRequest("PUT", "templates/deploy%2F*", "limit=1")
	s.mustRequest("PUT", "semaphores/deploy%2Fdb", "limit=1")
	s.mustRequest("PATCH", "semaphores/ci%2Fidle", `{"paused":true}`)
	s.mustRequest("PATCH", "semaphores/deploy%2Fmail", `{"paused":true,"pause_reason":"the disk is full"}`)
	s.mustRequest("POST", "templates/deploy%2F*/pause-all", "reason=release")
	s.enqueueWaiters("semaphores/deploy%2Fshop/acquire", "wait=10m")

	v := openTab(t, s.url)

	v.waitForElementTexts(".attention strong", "deploy/*", "ci/idle", "deploy/mail")
	v.waitForText("Paused by anonymous: release.", "the disk is full")
	v.pictures("pauses")

	s.mustRequest("POST", "templates/deploy%2F*/resume-all", "")
	v.waitForElementTexts(".attention strong", "ci/idle")
}

// deploy/* was paused before its freeze, and keeps that pause. The freeze has more semaphores in trouble than the
// overview lists.
func TestAFreezeWithInnerTemplatesIsOneRowThatCountsItsWaiters(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/deploy%2Feu%2F*", "limit=1")
	s.mustRequest("PUT", "templates/deploy%2F*", `{"limit":1,"paused":true}`)
	s.mustRequest("PUT", "semaphores/deploy%2Fdb", "limit=1")
	v := openTab(t, s.url)
	v.waitForElementTexts(".attention strong", "deploy/*")

	s.mustRequest("POST", "templates/deploy%2F*/pause-all", "reason=release")
	s.enqueueWaiters("semaphores/deploy%2Fdb/acquire", "wait=10m")
	for n := range 21 {
		s.enqueueWaiters(fmt.Sprintf("semaphores/deploy%%2Feu%%2F%d/acquire", n), "wait=10m")
	}
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		s.mustRequest("PUT", "semaphores/"+name, `{"limit":1,"paused":true}`)
	}

	v.waitForElementTexts(".attention strong", "deploy/*", "a", "b", "c", "d")
	v.waitForText("22 wait. See its semaphores", "And 1 more.")
	v.pictures("freeze")
}

// The overview names 20 semaphores in trouble, and the freeze alone has as many.
func TestAFreezeWithManyWaitersHidesNoOtherTrouble(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/deploy-*", `{"limit":1,"paused":true}`)
	for n := range 20 {
		s.enqueueWaiters(fmt.Sprintf("semaphores/deploy-%d/acquire", n), "wait=10m")
	}
	s.mustRequest("POST", "semaphores/lowered/acquire", "limit=2&permits=2&ttl=1h")
	s.mustRequest("PATCH", "semaphores/lowered", "limit=1")

	openTab(t, s.url).waitForElementTexts(".attention strong", "deploy-*", "lowered")
}

func TestResumingOneNameSaysThatItPassesAFreeze(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/deploy-*", "limit=1")
	s.mustRequest("PUT", "semaphores/deploy-db", "limit=1")
	s.mustRequest("PUT", "semaphores/mail", "limit=1&paused=true")
	s.mustRequest("POST", "templates/deploy-*/pause-all", "reason=release")
	v := openTab(t, s.url+"/#/semaphores/mail")

	v.openDialog("Resume grants")
	v.assertDialogLacks("freeze")
	v.submitDialog("Cancel")

	v.visit("/semaphores/deploy-db")
	v.waitForText("Semaphores / deploy-db")
	v.openDialog("Resume grants")
	v.waitForElementTexts("dialog .warned", "This lets all callers of deploy-db through the freeze of deploy-* (release).")
	v.look("resume-frozen")
	v.clickSelector("dialog .main")
	v.waitForText("Pause grants")
	s.assertPaused("deploy-db", false)
}
