package web

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/performance"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server"
)

// fills gives a server what a busy one has.
func fills(p *permitd) {
	for name, definition := range map[string]string{
		"nightly-exports": `{"limit":3,"ttl":"1s","ttl_max":"1s"}`, "ci/builds": `{"limit":31}`, "gpu-a100": `{"limit":8}`,
		"db-primary":          `{"limit":10,"hold_max":"1h"}`,
		"payments:stripe-api": `{"limit":25,"min_hold":"5m"}`, "browser-pool": `{"limit":64}`, "crawler-egress": `{"limit":5000}`,
		"search-reindex-elastic-customer-documents": `{"limit":6}`, "thumbnails": `{"limit":48}`, "licence-matlab": `{"limit":5}`, "backup": `{"limit":1}`,
	} {
		p.asks("PUT", "semaphores/"+strings.ReplaceAll(name, "/", "%2F"), definition)
	}
	take := func(name string, holders ...string) {
		for _, holder := range holders {
			p.asks("POST", "semaphores/"+name+"/acquire", "ttl=10m&holder="+holder)
		}
	}
	p.asks("POST", "semaphores/nightly-exports/acquire", "permits=3&ttl=0&holder=exporter")
	take("ci%2Fbuilds", "runner-1&permits=20", "runner-2&permits=11")
	take("gpu-a100", "train&permits=8")
	take("db-primary", "import-worker-3", "report-weekly&permits=3", "api-7c9f&permits=2", "anna@laptop", "api-55d1&permits=2", "api-90ab")
	take("browser-pool", "tests&permits=41")
	take("crawler-egress", "spider&permits=3218")
	take("search-reindex-elastic-customer-documents", "indexer&permits=4")
	take("thumbnails", "resize&permits=17")
	take("licence-matlab", "lena@ws-14", "omar@ws-3")
	take("backup", "nas")
	take("payments:stripe-api", "checkout&permits=9")
	for range 3 {
		p.asks("POST", "release", "lease="+strings.Split(p.asks("POST", "semaphores/payments:stripe-api/acquire", "permits=4"), `"`)[3])
	}
	p.asks("PATCH", "semaphores/ci%2Fbuilds", `{"limit":24}`)
	p.asks("PATCH", "semaphores/backup", `{"paused":true}`)
	p.waits("semaphores/backup/acquire", "wait=10m&holder=offsite", "wait=10m&holder=tape")
	p.waits("semaphores/nightly-exports/acquire", "wait=10m&holder=a", "wait=10m&holder=b", "wait=10m&holder=c")
	p.waits("semaphores/ci%2Fbuilds/acquire", "wait=10m", "wait=10m", "wait=10m")
	p.waits("semaphores/db-primary/acquire",
		"wait=10m&permits=3&holder=nightly-sync", "wait=10m&holder=api-7c9f", "wait=10m&permits=2&priority=2&holder=checkout-eu-2")
}

func TestEveryPageIsAccessibleInBothThemesAndSizes(t *testing.T) {
	t.Parallel()
	s := serveOn(t, []engine.Node{quorum.NewMemory("permits-redis-0.permits.svc.cluster.local:6379")})
	fills(s)
	p := opens(t, s.url)
	p.sees("nightly-exports", "stalled")
	p.pictures("overview")
	p.does(chromedp.Navigate(s.url + "/#/semaphores/db-primary"))
	p.sees("Full.", "Queue", "Last 15 minutes")
	p.pictures("semaphore")
	p.does(chromedp.Navigate(s.url + "/#/leases"))
	p.sees("lena@ws-14")
	p.pictures("leases")
	p.does(chromedp.Navigate(s.url + "/#/events"))
	p.sees("changed the semaphore")
	p.pictures("events")
	p.does(chromedp.Navigate(s.url + "/#/nodes"))
	p.sees("It works.", "when you opened this page") // the chart has two values
	p.pictures("nodes")
	p.does(chromedp.Navigate(s.url + "/#/policies"))
	p.sees("There is no policy yet")
	p.does(chromedp.SetUploadFiles(chromedp.CSS("[type=file]"), []string{abs(t, "../policies/guests/c/gold.wasm")}))
	p.sees("is stored", "Versions of gold")
	p.clicks("Shadow…")
	p.until(`document.querySelector("dialog[open]")`)
	p.does(chromedp.SetValue(chromedp.CSS("select"), "licence-matlab"))
	p.clicks("Run the shadow")
	p.sees("decided 0 of 0 requests differently")
	for range 3 {
		s.asks("POST", "semaphores/licence-matlab/acquire", "ttl=10m")
	}
	p.sees("3 requests")
	p.does(chromedp.SetUploadFiles(chromedp.CSS("[type=file]"), []string{abs(t, "web.go")}))
	p.sees("web.go was refused")
	p.clicks("Ask the policy")
	p.pictures("policies")
	s.waits("semaphores/playground/hold", "limit=3&holder=curl@laptop")
	p.does(chromedp.Navigate(s.url + "/#/try"))
	p.sees("curl@laptop")
	p.clicks("Take a permit")
	p.sees("You hold slot")
	p.clicks("Take another")
	p.sees("You hold slot 1 and 2")
	p.clicks("Take another")
	p.sees("You wait.")
	p.pictures("tryit")
}

func TestANewcomerTakesAPermitAndSeesItComeBack(t *testing.T) {
	t.Parallel()
	s := serve(t)
	v := opens(t, s.url)
	v.sees("There is no semaphore yet")
	v.clicks("Try it")
	v.clicks("Take a permit")
	v.sees("You hold slot 0.")
	v.clicks("Overview")
	v.sees("playground", "1 of 3")
	v.clicks("Try it")
	second := opens(t, s.url+"/#/try")
	second.clicks("Take a permit")
	second.sees("You hold slot 1.")
	v.sees("Another tab", "1 of 3 permits is free.")
	second.close()
	v.sees("2 of 3 permits are free.")
}

func TestTheProgramsOfTheTryItPageTakeAPermit(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "curl", "../deploy/clients/.venv/bin/python")
	s := serve(t)
	v := opens(t, s.url+"/#/try")
	env := append(os.Environ(), "PYTHONPATH="+abs(t, "../deploy/clients/python"),
		"PATH="+build(t)+":"+abs(t, "../deploy/clients/.venv/bin")+":"+os.Getenv("PATH"))
	shell := func(program string) func() {
		expectSafeToCopy(t, "Try it", program)
		return runs(t, env, "sh", "-c", program)
	}
	for language, start := range map[string]func(program string) (stop func()){
		"permitd run": shell,
		"curl":        shell,
		"Python":      func(program string) func() { return runs(t, env, "env", "python3", "-c", program) },
		"Go": func(program string) func() {
			file := filepath.Join(t.TempDir(), "main.go")
			if err := os.WriteFile(file, fmt.Appendf(nil, goProgram, program), 0o600); err != nil {
				t.Fatal(err)
			}
			return runs(t, env, "go", "run", file)
		},
		"JavaScript": func(program string) func() {
			tab := opens(t, s.url+"/#/nodes")
			program = regexp.MustCompile(`import (\S+) from (\S+)`).ReplaceAllString(program, "const $1 = await import($2)")
			tab.does(chromedp.Evaluate[chromedp.Void]("(async () => {" + strings.ReplaceAll(program, "console.log", "void ") + "})()"))
			return tab.close
		},
	} {
		v.clicks(language)
		stop := start(v.says(`document.querySelector("[role=tabpanel]").textContent`))
		v.sees("2 of 3 permits are free.")
		stop()
		s.breaksAll("playground") // what was killed before it could release
		v.sees("3 of 3 permits are free.")
	}
}

const goProgram = `package main

import (
	"context"
	"log"

	"github.com/permitd/permitd/server/client"
)

func work(ctx context.Context) { <-ctx.Done() }

func main() {
	ctx := context.Background()
	%s
}
`

// runs starts a command that goes on until it is stopped.
func runs(t *testing.T, env []string, command string, args ...string) (stop func()) {
	t.Helper()
	cmd := exec.Command(command, args...)
	cmd.Env, cmd.SysProcAttr = env, &syscall.SysProcAttr{Setpgid: true}
	var said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &said, &said
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	stop = sync.OnceFunc(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("%s: %s", command, &said)
		}
	})
	t.Cleanup(stop)
	return stop
}

func TestAnOperatorSeesWhatIsWrongAndMendsIt(t *testing.T) {
	t.Parallel()
	lost := quorumtest.NewWire(quorum.NewMemory("redis-3"))
	s := serveOn(t, []engine.Node{quorum.NewMemory("redis-1"), quorum.NewMemory("redis-2"), lost})
	lost.Set(quorumtest.FailWrites(errDown))
	s.asks("PUT", "semaphores/exports", `{"limit":3,"ttl":"1s","ttl_max":"1s"}`)
	s.asks("POST", "semaphores/exports/acquire", "ttl=0&holder=hangs")
	s.asks("POST", "semaphores/exports/acquire", "ttl=0&permits=2&holder=works")
	s.waits("semaphores/exports/acquire", "wait=10m&holder=next")
	v := opens(t, s.url)
	v.sees("redis-3", "connection refused. One more loss stops all grants.", "2 of 3 nodes", "stalled")
	v.pictures("trouble")
	v.clicks("See the nodes")
	v.sees("Quorum 2 of 3: one more loss stops all grants.", "down: does not answer", "this server")
	v.pictures("nodes-down")
	lost.Set(nil)
	v.sees("All nodes work.")

	v.clicks("Overview")
	v.clicks("See who holds it")
	v.until(`document.querySelector("tbody tr").innerText.includes("hangs")`) // who has held longest is the first
	v.clicksOn(`[aria-label="Revoke the lease of hangs"]`)
	v.clicks("Break it at once instead…")
	v.sees("Break this lease?")
	v.until(`document.activeElement.textContent === "Cancel"`)
	v.pictures("break")
	v.types("reason", "it hangs")
	v.clicks("Break the lease")
	v.until(`!document.querySelector("dialog") && !document.body.innerText.includes("hangs")`)
	v.clicks("Resize…")
	v.types("limit", "1")
	v.sees("no grants until", "nobody is cut off")
	v.pictures("resize")
	v.clicks("Resize it")
	v.sees("over the limit")
	v.clicks("Pause grants")
	v.clicksOn("dialog .main")
	s.waits("semaphores/exports/acquire", "wait=10m&holder=later")
	v.sees("Paused: 1 waits.")
	v.pictures("paused")
	v.clicks("Overview")
	v.sees("1 waits, and nobody gets a permit until grants are resumed.")
	v.clicks("Events")
	v.sees("it hangs", "changed the semaphore")
}

func TestAnOperatorChangesShares(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "semaphores/reports", `{"limit":10,"share_by":"tenant","share_max":8}`)
	v := opens(t, s.url+"/#/semaphores/reports")
	v.sees("tenant", "8 permits")
	for _, share := range []struct{ by, most, shown string }{{"user", "5", "5 permits"}, {"", "0", "Free."}} {
		v.clicks("Edit…")
		v.types("share_by", share.by)
		v.types("share_max", share.most)
		v.clicks("Save the settings")
		v.until(`!document.querySelector("dialog")`)
		v.sees(share.shown)
	}
	v.until(`!/share_by|share_max/.test(document.body.innerText)`)
}

func TestAnOperatorPutsAPolicyToWorkStepByStep(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "semaphores/db", `{"limit":100}`)
	v := opens(t, s.url+"/#/policies")
	v.sees("There is no policy yet")
	v.drops(abs(t, "web.go"))
	v.sees("web.go was refused", "Upload the .wasm file itself")
	v.drops(abs(t, "../policies/guests/c/gold.wasm"))
	v.sees("is stored", "a call", "It is not bound")
	first := v.says(`document.querySelector(".versions .mono").textContent`)
	v.clicks("Ask the policy")
	v.sees("2 permits, TTL 5 s")
	shadow := func() {
		v.clicksOn("article .main")
		v.types("timeout", "500ms") // the machine may be busy
		v.clicks("Run the shadow")
		v.sees("Each new request is compared.")
	}
	shadow()
	s.asks("POST", "semaphores/db/acquire", "holder=anna")
	v.sees("It would have decided 1 of 1 request differently", "anna")
	enforce := func() {
		v.clicksOn(".comparison .main")
		v.submits("Enforce the version")
		v.sees("decides on db")
	}
	enforce()
	if held := s.asks("POST", "semaphores/db/acquire", ""); !strings.Contains(held, `"weight":2`) {
		t.Errorf("the policy does not decide: %s", held)
	}

	v.drops(abs(t, "../policies/guests/rust/gold.wasm"))
	v.until(`document.querySelectorAll(".versions li").length === 2`)
	v.sees("is stored, but not active")
	v.until(`document.querySelector(".versions li").innerText.startsWith("` + first + `")`)
	if now := s.asks("GET", "semaphores/db", ""); strings.Contains(now, `"version"`) {
		t.Errorf("an upload has pinned the binding: %s", now)
	}
	v.clicksOn("article .main")
	v.clicks("Run the shadow")
	v.sees("as a shadow")
	enforce()
	v.until(`document.querySelector(".versions li:last-child").innerText.startsWith("` + first + `")`)
	v.until(`document.querySelector(".versions li").innerText.includes("decides on db")`)
	second := v.says(`document.querySelector(".versions .mono").textContent`)
	v.until(`document.querySelector("[role=status] h3").innerText.endsWith("` + second + ` is stored, and decides on db")`)
	v.screenshot("versions.png")
	v.clicks("Roll back to it…")
	v.submits("Roll back for all")
	v.hasActive(first, first)
	v.clicks("Pin…")
	v.submits("Pin the version")
	v.hasActive(first, pinnedTo(second))
	v.reads("article h3", "gold "+second+" is stored, and decides on db")
	v.clicks("Events")
	v.sees("uploaded "+first, "uploaded "+second+" as inactive", "switched from "+first+" to "+second)
	v.pictures("policy-events")
}

func TestUpdatesDoNotGetInTheWay(t *testing.T) {
	t.Parallel()
	s := serve(t)
	for _, name := range []string{"a", "b", "c"} {
		s.asks("PUT", "semaphores/"+name, `{"limit":1}`)
		s.asks("POST", "semaphores/"+name+"/acquire", "ttl=10m")
	}
	s.waits("semaphores/a/acquire", "wait=10m")
	v := opens(t, s.url+"/#/?sort=-Waiting")
	const first = `document.querySelector("tbody a.row").textContent`
	v.until(first + ` === "a"`)
	strip := `document.querySelector(".strip").getBoundingClientRect()`
	v.does(chromedp.MouseEvent(chromedp.MouseMoved, v.number(strip+".x")+3, v.number(strip+".y")+7))
	v.sees("Slot 0 anonymous@127.0.0.1")
	v.does(chromedp.MouseEvent(chromedp.MouseMoved, 3, 3))
	v.does(chromedp.Focus(chromedp.CSS("tbody a.row")))
	s.waits("semaphores/c/acquire", "wait=10m", "wait=10m")
	v.sees("moved: sort again")
	v.until(first + ` === "a" && document.activeElement.textContent === "a"`)
	v.does(chromedp.KeyEvent(kb.ArrowDown))
	v.until(`document.activeElement.textContent === "b"`)
	v.clicksOn(".head .actions button") // sort again
	v.until(first + ` === "c"`)
	v.does(chromedp.Focus(chromedp.CSS("tbody a.row")), chromedp.KeyEvent(kb.Enter))
	v.sees("Semaphores / c")

	v.clicks("Resize…")
	v.types("limit", "7")
	s.asks("PATCH", "semaphores/c", `{"limit":3}`)
	v.until(`document.querySelector(".facts dd").textContent === "3" && document.activeElement.value === "7"`)
	v.does(chromedp.KeyEvent(kb.Escape))

	v.presses("p")
	v.sees("Paused at")
	v.presses("p")
	v.sees("Live")
	s.stop()
	v.sees("Stale since")
	v.until(`document.querySelector("main.stale")`)
	v.pictures("stale")
	s.start()
	v.sees("Live")
}

func TestAThousandSemaphoresAndTenThousandLeases(t *testing.T) {
	t.Parallel()
	s := serve(t)
	ws, _, err := websocket.DefaultDialer.Dial(strings.Replace(s.url, "http", "ws", 1)+"/v1/ws", nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ws.Close() })
	go func() { // reading also answers the server's pings
		for err := error(nil); err == nil; _, _, err = ws.ReadMessage() {
		}
	}()
	for i := range 10_000 {
		message := fmt.Sprintf(`{"type":"acquire","ref":"%d","semaphore":"job-%03d","limit":64,"ttl":"1h","holder":"worker-%d"}`, i, i%1000, i%1000)
		if err := ws.WriteMessage(websocket.TextMessage, []byte(message)); err != nil {
			t.Fatal(err)
		}
	}
	v := opens(t, s.url)
	v.sees("1–60 of 1,000")
	v.presses("/")
	v.does(chromedp.KeyEvent("job-777"))
	v.sees("1 has “job-777” in the name")
	v.does(chromedp.KeyEvent(kb.Enter))
	v.sees("10 leases hold 10 permits")
	v.clicks("Leases")
	v.sees("10,000 in all")
	v.presses("/")
	v.does(chromedp.KeyEvent("worker-123"))
	v.sees("10 with “worker-123”")
}

func TestWhoMayOnlyLookSeesNoButtons(t *testing.T) {
	t.Parallel()
	entry := func(name, scopes string) string {
		return fmt.Sprintf("- {name: %s, sha256: %x, scopes: [%s]}\n", name, sha256.Sum256([]byte(name+"-token")), scopes)
	}
	tokens, err := server.ReadTokens([]byte(entry("ops", "lease, operate, read") + entry("guest", "read") + entry("job", "lease")))
	if err != nil {
		t.Fatal(err)
	}
	s := serve(t, func(c *server.Config) { c.Tokens, c.LocalOnly = tokens, false })
	s.token = "ops-token"
	s.asks("PUT", "semaphores/db", `{"limit":1}`)
	s.asks("POST", "semaphores/db/acquire", "holder=anna&ttl=10m")
	v := opens(t, s.url)
	v.sees("This server requires a token")
	v.pictures("token")
	v.types("token", "guest-token")
	v.clicks("Use the token")
	v.sees("guest", "1 in all")
	const buttons = `[...document.querySelectorAll("main button:not(.sort, .row)")].map(b => b.textContent).join()`
	for page, text := range map[string]string{"#/semaphores/db": "anna", "#/leases": "anna", "#/policies": "There is no policy yet", "#/": "1 in all"} {
		v.does(chromedp.Evaluate[chromedp.Void](`location.hash = "` + page + `"`))
		v.sees(text)
		if found := v.says(buttons); found != "" {
			t.Errorf("%s has the buttons %s, want none", page, found)
		}
	}
	v.clicks("Try it")
	v.sees("Not allowed")
	v.does(chromedp.Evaluate[chromedp.Void](`sessionStorage.token = "job-token"`), chromedp.Reload())
	v.clicks("Overview")
	v.sees("Not allowed")
	v.pictures("not-allowed")
	for _, page := range []string{"leases", "nodes", "policies", "policies/gold", "events", "semaphores/db", "semaphores/db?view=history"} {
		v.clicks("Try it")
		v.sees("you need the scope “read”")
		v.does(chromedp.Evaluate[chromedp.Void](`location.hash = "#/` + page + `"`))
		v.sees("does not have the scope read")
	}
	v.clicks("Try it")
	v.clicks("Take a permit")
	v.until(`document.querySelector(".answer").innerText.trim() === "You hold slot 0."`) // It cannot know how many are free.
	v.pictures("try-without-read")
}

func TestItWorksBelowAPathWithNamesOfAnyCharacters(t *testing.T) {
	t.Parallel()
	s := serve(t)
	to, err := url.Parse(s.url)
	if err != nil {
		t.Fatal(err)
	}
	proxy := httptest.NewServer(http.StripPrefix("/below", &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(to)
		r.Out.Host = r.In.Host
	}}))
	t.Cleanup(proxy.Close)
	v := opens(t, proxy.URL+"/below/")
	v.sees("There is no semaphore yet", "Live")
	for _, name := range []string{`a/b c?d=e&f#%2F"<i>'é🦊`, "..", strings.Repeat("long-", 40)} {
		v.clicks("Overview")
		v.does(chromedp.Evaluate[chromedp.Void](`document.querySelector(".bar .logo").click()`))
		v.clicks("New semaphore")
		v.types("name", name)
		v.clicks("Make the semaphore")
		v.until(fmt.Sprintf(`document.title === %q + " · permitd"`, name))
		v.clicks("Resize…")
		v.types("limit", "5")
		v.clicks("Resize it")
		v.sees("Free.")
		v.until(`document.querySelector(".facts dd").textContent === "5"`)
	}
	v.clicks("Overview")
	v.sees("long-long")
	v.pictures("long-names")
	v.presses("/")
	v.does(chromedp.KeyEvent("nothing"))
	v.sees("No name has “nothing” in it")
	s.stop()
	v.does(chromedp.Evaluate[chromedp.Void](`location.hash = "#/semaphores/new"`))
	v.sees("Not connected")
}

func TestTheLibrariesAreThoseOfNpm(t *testing.T) {
	t.Parallel()
	sums, err := os.ReadFile("vendor/SHA256SUMS")
	if err != nil {
		t.Fatal(err)
	}
	listed := map[string]bool{}
	for line := range strings.Lines(string(sums)) {
		sum, name, _ := strings.Cut(strings.TrimSpace(line), "  ")
		listed[name] = true
		if text, err := os.ReadFile("vendor/" + name); err != nil || fmt.Sprintf("%x", sha256.Sum256(text)) != sum {
			t.Errorf("%s is not what vendor/update.sh fetched: %v", name, err)
		}
	}
	for _, name := range list("vendor") {
		if !listed[path.Base(name)] {
			t.Errorf("%s has no checksum", name)
		}
	}
}

// BenchmarkConsole measures what the console costs people: a first visit, and rows that change all the time.
func BenchmarkConsole(b *testing.B) {
	s := serve(b)
	var paints []float64
	var v *view
	for range 5 {
		v = opens(b, s.url)
		v.sees("There is no semaphore yet")
		v.until(`performance.getEntriesByName("first-contentful-paint").length`)
		paints = append(paints, v.number(`performance.getEntriesByName("first-contentful-paint")[0].startTime`))
	}
	slices.Sort(paints)
	b.Log("paints", paints)
	transferred := v.number(`[...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")].reduce(
		(sum, r) => sum + r.transferSize, 0)`)

	const rows, wanted = 60, 10 * time.Second
	stop := make(chan struct{})
	var working sync.WaitGroup
	for i := range rows {
		name := fmt.Sprintf("semaphores/row-%02d", i)
		s.asks("PUT", name, `{"limit":20}`)
		working.Go(func() {
			for tick := time.NewTicker(100 * time.Millisecond); ; {
				lease := s.asks("POST", name+"/acquire", "ttl=10m&permits=7")
				select {
				case <-tick.C:
				case <-stop:
					return
				}
				s.asks("POST", "release", "lease="+strings.Split(lease, `"`)[3])
				<-tick.C
			}
		})
	}
	v.sees("60 in all")
	busy := func() float64 {
		metrics, err := chromedp.Call(v.ctx, performance.GetMetrics, cdp.Empty{})
		if err != nil {
			b.Fatal(err)
		}
		for _, m := range metrics.Metrics {
			if m.Name == "TaskDuration" {
				return m.Value
			}
		}
		return 0
	}
	v.does(command(performance.Enable, performance.EnableParams{TimeDomain: performance.EnableTimeDomainThreadTicks}))
	for b.Loop() {
		before, begun := busy(), time.Now()
		time.Sleep(wanted)
		b.ReportMetric(100*(busy()-before)/time.Since(begun).Seconds(), "%core")
	}
	close(stop)
	working.Wait()
	b.ReportMetric(transferred/1000, "kB/visit")
	b.ReportMetric(paints[len(paints)/2], "ms/paint")
	b.ReportMetric(0, "ns/op")
}
