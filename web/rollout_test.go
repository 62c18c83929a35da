package web

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies/wasm/wasmtest"
	"github.com/permitd/permitd/server"
)

// weighing returns a module that gives every request one weight, and its version. The weight -1 denies.
func weighing(weight int64) (module, version string) {
	m := &wasmtest.Builder{Memories: [][]byte{{0, 1}}}
	m.Export("memory", 2, 0)
	m.Export("permitd_abi_v1", 0, m.Func("", ""))
	m.Export("evaluate", 0, m.Func(strings.Repeat(wasmtest.Int64, 4), wasmtest.Int64, wasmtest.Const64(weight)))
	return string(m.Bytes()), fmt.Sprintf("%x", sha256.Sum256(m.Bytes()))
}

// stores uploads a version of the policy gold for each weight. The first one is active.
func (p *permitd) stores(weights ...int64) (versions []string) {
	p.t.Helper()
	query := ""
	for _, weight := range weights {
		module, version := weighing(weight)
		p.asks("PUT", "policies/gold"+query, module)
		versions = append(versions, version)
		query = "?inactive=true"
	}
	return versions
}

// binds gives a semaphore or a template the policy gold and its shadow. An empty version follows the active one, and
// "-" leaves the binding out.
func (p *permitd) binds(path, policy, shadow string) {
	p.t.Helper()
	definition := `{"limit":1000`
	for field, version := range map[string]string{"policy": policy, "shadow": shadow} {
		if version != "-" {
			definition += fmt.Sprintf(`,%q:{"name":"gold","version":%q,"timeout":"500ms"}`, field, version)
		}
	}
	p.asks("PUT", path, definition+"}")
}

// decides checks what a real request gets from each semaphore: its weight, or denied_by_policy.
func (p *permitd) decides(want map[string]string) {
	p.t.Helper()
	for name, outcome := range want {
		r, err := http.NewRequestWithContext(p.t.Context(), "POST", p.url+"/v1/semaphores/"+name+"/acquire", nil)
		if err != nil {
			p.t.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer "+p.token)
		answer, err := testenv.HTTP.Do(r)
		if err != nil {
			p.t.Fatal(err)
		}
		text, err := io.ReadAll(answer.Body)
		_ = answer.Body.Close()
		if !regexp.MustCompile(`"(weight|kind)":"?` + outcome + `\b`).Match(text) {
			p.t.Errorf("a request for %s: got %s (error: %v), want %s", name, text, err, outcome)
		}
	}
}

// hasActive waits until the page of a policy shows a version as the active one, and these states of its bindings.
func (v *view) hasActive(version string, bindings ...string) {
	v.t.Helper()
	v.reads(".versions li:first-child .mono", version[:8])
	v.reads(".bindings li > span:not(.actions)", bindings...)
}

const follows = "decides, follows the active version"

func pinnedTo(version string) string { return "decides, pinned to " + version[:8] }

// This is the way that console.md describes.
func TestAnOperatorRollsOutAVersionAndTakesItBack(t *testing.T) {
	t.Parallel()
	s := serve(t)
	first := s.stores(2)[0]
	s.binds("semaphores/db", "", "-")
	v := opens(t, s.url+"/#/policies/gold")
	v.hasActive(first, follows)
	v.until(`!document.body.innerText.includes("Roll back…")`)

	file := filepath.Join(t.TempDir(), "policy.wasm")
	buildsAndChooses := func(module string) {
		if err := os.WriteFile(file, []byte(module), 0o600); err != nil {
			t.Fatal(err)
		}
		v.does(chromedp.SetUploadFiles(chromedp.CSS(`[type="file"]`), []string{file}))
	}
	buildsAndChooses("not yet a module")
	v.sees("policy.wasm was refused")
	denying, second := weighing(-1)
	buildsAndChooses(denying)
	v.reads("article h3", "gold "+second[:8]+" is stored, but not active")

	v.clicksOn("article .main")
	v.submits("Run the shadow")
	v.sees("Each new request is compared.")
	s.decides(map[string]string{"db": "2"})
	v.sees("It would have decided 1 of 1 request differently", "Refused, was allowed")

	v.clicks("Enforce " + second[:8] + "…")
	v.sees("The version becomes the active one, and db follows it.")
	v.submits("Enforce the version")
	v.hasActive(second, follows)
	s.decides(map[string]string{"db": "denied_by_policy"})
	v.reads("[aria-label=Calls] td.at-7", "1")
	v.clicks("Denials")
	v.reads(".decisions b", "denied", "denied") // The shadow gave the earlier one.
	v.pictures("denying-version")

	v.clicksOn(".bindings button")
	v.sees("Roll back gold on db?")
	v.submits("Roll back to the version")
	v.hasActive(first, follows)
	s.decides(map[string]string{"db": "2"})
	v.until(`!/Roll back…|enforced|in force|stays on|always/i.test(
		[...document.querySelectorAll("h2, table, .versions, .bindings")].map(e => e.innerText).join())`)
}

func TestAnOperatorChoosesBetweenAllFollowersAndAPin(t *testing.T) {
	t.Parallel()
	s := serve(t)
	versions := s.stores(2, 3)
	s.binds("templates/jobs*", "", versions[1])
	s.binds("semaphores/db", "", versions[1])
	s.binds("semaphores/old", versions[0], "-")
	v := opens(t, s.url+"/#/policies/gold")

	v.clicksOn(".comparison .main")
	v.sees("on jobs* (template)?", "Others follow the active version too: db.")
	v.until(`!document.querySelector("dialog form").checkValidity()`)
	v.pictures("enforce-reach")
	v.clicksOn("[value=pin]")
	v.submits("Enforce the version")
	v.until(`document.querySelectorAll(".comparison").length === 1`)
	s.decides(map[string]string{"jobs1": "3", "db": "2", "old": "2"})

	s.binds("templates/jobs*", "", "-")
	v.reads(".bindings li:first-child > span:not(.actions)", follows)
	v.clicksOn(".comparison .main")
	v.sees("Others follow the active version too: jobs* (template).")
	v.clicksOn("[value=all]")
	v.submits("Enforce the version")
	v.hasActive(versions[1], follows, follows, pinnedTo(versions[0]))
	s.decides(map[string]string{"jobs1": "3", "db": "3", "old": "2"})

	v.clicksOn(".bindings li:nth-child(2) button")
	v.sees("Roll back gold on db?")
	v.pictures("roll-back-reach")
	v.clicksOn("[value=pin]")
	v.submits("Roll back to the version")
	v.hasActive(versions[1], follows, pinnedTo(versions[0]), pinnedTo(versions[0]))
	s.decides(map[string]string{"jobs1": "3", "db": "2", "old": "2"})
}

func TestAPinStaysAPinAndWhatChangesNothingSaysSo(t *testing.T) {
	t.Parallel()
	s := serve(t)
	versions := s.stores(2, 3)
	s.binds("semaphores/db", versions[0], versions[1])
	v := opens(t, s.url+"/#/policies/gold")
	v.clicksOn(".comparison .main")
	v.submits("Enforce the version")
	v.hasActive(versions[0], pinnedTo(versions[1]))
	s.decides(map[string]string{"db": "3"})

	v.clicks("Activate…")
	v.sees("This changes no decision.", "use “Roll back…” or “Settings…” of its binding")
	v.pictures("no-change")
	v.submits("Activate the version")
	v.hasActive(versions[1], pinnedTo(versions[1]))
	v.until(`!document.querySelector(".versions").innerText.includes("Roll back…")`)

	v.clicks("Roll back…")
	v.sees("Only this pin moves.")
	v.submits("Roll back to the version")
	v.hasActive(versions[1], pinnedTo(versions[0]))
	s.decides(map[string]string{"db": "2"})

	v.clicks("Pin…")
	v.sees("This changes no decision. The same version already decides on db")
	v.does(chromedp.SendKeys(chromedp.CSS("dialog [name=config]"), "another"))
	v.until(`!document.querySelector("dialog .warned")`)
}

func TestAnOperatorOfOneSemaphoreIsToldThatItsBindingIsPinned(t *testing.T) {
	t.Parallel()
	tokens, err := server.ReadTokens(fmt.Appendf(nil,
		"- {name: all, sha256: %x, scopes: [lease, operate, read]}\n"+
			"- {name: team, sha256: %x, scopes: [operate, read], semaphores: [db]}",
		sha256.Sum256([]byte("all")), sha256.Sum256([]byte("team"))))
	if err != nil {
		t.Fatal(err)
	}
	s := serve(t, func(c *server.Config) { c.Tokens = tokens })
	s.token = "all"
	versions := s.stores(2, 3)
	s.binds("semaphores/db", "", versions[1])
	s.binds("semaphores/hidden", "", "-")
	v := opens(t, s.url+"/#/policies/gold")
	v.types("token", "team")
	v.clicks("Use the token")
	v.clicksOn(".comparison .main")
	v.clicks("Enforce the version")
	v.sees("db was pinned to " + versions[1][:8] + ", and could not be made to follow it")
	v.screenshot("narrow-token.png")
	v.submits("Close")
	s.decides(map[string]string{"db": "3", "hidden": "2"})
	v.clicks("Roll back…")
	v.submits("Roll back to the version")
	s.decides(map[string]string{"db": "2", "hidden": "2"})
}

func TestADialogThatIsOutOfDateChangesNothing(t *testing.T) {
	t.Parallel()
	s := serve(t)
	versions := s.stores(2, 3, 4)
	activates := func(i int) { s.asks("PUT", "policies/gold", fmt.Sprintf(`{"sha256":%q}`, versions[i])) }
	activates(1)
	s.binds("semaphores/db", "", "-")
	v := opens(t, s.url+"/#/policies/gold")
	isRefused := func(button, verb string, meanwhile func()) {
		t.Helper()
		v.clicksOn(button)
		v.sees(verb)
		meanwhile()
		v.clicks(verb)
		v.sees("meanwhile. Cancel, and start again.")
		v.submits("Cancel")
	}

	// The activation of the earlier version would succeed, and the new pin would go on deciding.
	isRefused(".bindings button", "Roll back to the version", func() { s.binds("semaphores/db", versions[1], "-") })
	v.hasActive(versions[1], pinnedTo(versions[1]))

	// The binding would follow another version than the one in the dialog's title.
	s.binds("semaphores/db", "", versions[1])
	v.hasActive(versions[1], follows, "shadow, pinned to "+versions[1][:8])
	isRefused(".comparison .main", "Enforce the version", func() { activates(2) })
	v.hasActive(versions[2], follows, "shadow, pinned to "+versions[1][:8])

	// The shadow's new configuration would be lost.
	isRefused(".comparison .main", "Enforce the version", func() {
		s.asks("PATCH", "semaphores/db", `{"shadow":{"name":"gold","config":"another"}}`)
	})
	s.decides(map[string]string{"db": "4"})
}
