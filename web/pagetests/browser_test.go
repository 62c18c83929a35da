// Package pagetests tries the console in a browser, and follows the manual as a reader does.
package pagetests

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/web"
)

// What the console promises is tried here as people use it: in Chromium, with a real server. A page that writes
// anything to the browser's console, or that breaks its content policy, fails its test.

// waitTimeout is how long a test waits for what it expects. Nothing takes so long, but machines may be busy.
const waitTimeout = time.Minute

var errDown = errors.New("connection refused")

// permitd is a server of a test.
type permitd struct {
	t     testing.TB
	url   string
	nodes []engine.Node
	stop  func()
	token string
}

// serve starts a server with one node in memory, which stops with the test. Each change edits its configuration.
func serve(t testing.TB, change ...func(*server.Config)) *permitd {
	t.Helper()
	return serveOn(t, []engine.Node{quorum.NewMemory("memory")}, change...)
}

func serveOn(t testing.TB, nodes []engine.Node, change ...func(*server.Config)) *permitd {
	t.Helper()
	p := &permitd{t: t, url: "http://" + testenv.Address(t), nodes: nodes}
	p.start(change...)
	return p
}

// start serves on the address of p, which it keeps when it is started again.
func (p *permitd) start(change ...func(*server.Config)) {
	p.t.Helper()
	l, err := net.Listen("tcp", strings.TrimPrefix(p.url, "http://"))
	if err != nil {
		p.t.Fatal(err)
	}
	host, err := policies.New(policies.Config{Engine: policies.Interpreter})
	if err != nil {
		p.t.Fatal(err)
	}
	cfg := server.Config{
		Engine: engine.Config{Nodes: p.nodes}, Policies: host, Version: "1.0.0", LocalOnly: true, Web: web.Handler(),
	}
	for _, c := range change {
		c(&cfg)
	}
	s, err := server.New(cfg)
	if err != nil {
		p.t.Fatal(err)
	}
	var served sync.WaitGroup
	served.Go(func() { _ = s.Serve(l) })
	p.stop = sync.OnceFunc(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = s.Shutdown(ctx) // requests that wait are cut
		served.Wait()
	})
	p.t.Cleanup(p.stop)
	ctx, cancel := context.WithTimeout(p.t.Context(), waitTimeout)
	defer cancel()
	if err := s.Ready(ctx); err != nil {
		p.t.Fatal(err)
	}
}

// mustRequest sends a request, which must succeed. What is to be deleted may be gone already, and the server may stop
// meanwhile.
func (p *permitd) mustRequest(method, path, body string) string {
	p.t.Helper()
	return p.mustRequestWith(testenv.HTTP, method, path, body)
}

func (p *permitd) mustRequestWith(c *http.Client, method, path, body string) string {
	p.t.Helper()
	r, err := http.NewRequestWithContext(p.t.Context(), method, p.url+"/v1/"+path, strings.NewReader(body))
	if err != nil {
		p.t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+p.token)
	answer, err := c.Do(r)
	if err != nil {
		if p.t.Context().Err() == nil {
			p.t.Errorf("sending %s %s: %v", method, path, err)
		}
		return ""
	}
	defer func() { _ = answer.Body.Close() }()
	text, err := io.ReadAll(answer.Body)
	if p.t.Context().Err() != nil {
		return ""
	}
	refused := answer.StatusCode > 299 && answer.StatusCode != http.StatusServiceUnavailable &&
		method != http.MethodDelete
	if err != nil || refused {
		p.t.Errorf("%s %s: got %s %s and the error %v, want success", method, path, answer.Status, text, err)
	}
	return string(text)
}

// breaksAll breaks the leases that REST and stopped programs have left.
func (p *permitd) breaksAll(name string) {
	p.t.Helper()
	leases := p.mustRequest("GET", "semaphores/"+name+"/leases", "")
	for _, id := range regexp.MustCompile(`"id":"(\w+)"`).FindAllStringSubmatch(leases, -1) {
		p.mustRequest("DELETE", "semaphores/"+name+"/leases/"+id[1], "")
	}
}

// leaseIn returns the lease string of a grant, which begins with {"lease":"…".
func leaseIn(grant string) string { return strings.Split(grant, `"`)[3] }

// enqueueWaiters has requests wait in the queue until the test ends. It returns before they arrive, so a test that needs
// an order must see each waiter before it sends the next.
func (p *permitd) enqueueWaiters(path string, bodies ...string) {
	for _, body := range bodies {
		go p.mustRequestWith(http.DefaultClient, "POST", path, body) // which has no deadline
	}
}

// hostName leads to this machine in the browser, which does not take its pages for secure ones.
const hostName = "permitd.test"

// chromium is one browser for all tests.
var chromium = sync.OnceValues(func() (context.Context, error) {
	dir, err := os.MkdirTemp("", "chromium")
	if err != nil {
		panic(err)
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.DisableGPU, chromedp.UserDataDir(dir),
		chromedp.Flag("no-sandbox", os.Getuid() == 0), chromedp.Flag("disable-quic", true),
		chromedp.Flag("disable-component-update", true),
		chromedp.Flag("host-resolver-rules", "MAP "+hostName+" 127.0.0.1"))
	// The headless shell is the same engine without windows, and takes half of the CPU time.
	if shell, err := exec.LookPath("chromium-headless-shell"); err == nil {
		options = append(options, chromedp.ExecPath(shell), chromedp.Flag("enable-bfcache", true))
	}
	allocator, _ := chromedp.NewExecAllocator(context.Background(), options...)
	ctx, _ := chromedp.NewContext(allocator)
	if err := chromedp.Do(ctx); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	stopChromium = func() {
		_ = chromedp.Cancel(ctx)
		_ = os.RemoveAll(dir)
	}
	return ctx, nil
})

var stopChromium = func() {}

func TestMain(m *testing.M) {
	var err error
	if programDir, err = os.MkdirTemp("", "permitd-program-"); err != nil {
		panic(err)
	}
	code := m.Run()
	stopChromium()
	_ = os.RemoveAll(programDir)
	os.Exit(code)
}

// browserTab is a tab of the browser.
type browserTab struct {
	t     testing.TB
	ctx   context.Context
	close func()
}

// browsersOwn are messages of the browser itself: a page has no icon, the API has refused something, a test has
// asked for a missing page, or the server is gone.
var browsersOwn = regexp.MustCompile(
	`favicon.ico|/v1/|/nope|WebSocket connection to|502 \(Bad Gateway\)|ERR_CONNECTION`)

// retryDuringShutdown is what the library logs if it reconnects to a restarting server before that has closed its port.
const retryDuringShutdown = "permitd: draining: this server is shutting down; retry; retrying"

// openTab opens an address in a new tab, with storage and a cache of its own.
func openTab(t testing.TB, address string) *browserTab {
	t.Helper()
	testenv.Extended(t)
	browser, err := chromium()
	if errors.Is(err, exec.ErrNotFound) {
		testenv.Missing(t, "chromium")
	} else if err != nil {
		t.Fatalf("starting Chromium: %v", err)
	}
	ctx, cancel := chromedp.NewContext(browser, chromedp.WithNewBrowserContext())
	v := &browserTab{t: t, ctx: ctx, close: cancel}
	var reading sync.WaitGroup
	t.Cleanup(reading.Wait)
	t.Cleanup(cancel)
	messages := chromedp.Console(ctx)
	reading.Go(func() {
		for m, err := range messages {
			if err != nil {
				return
			}
			if !browsersOwn.MatchString(m.Text+" "+m.URL) && m.Text != retryDuringShutdown {
				t.Errorf("%s: the browser's console says %s %s", address, m, m.URL)
			}
		}
	})
	focused := command(emulation.SetFocusEmulationEnabled, emulation.SetFocusEmulationEnabledParams{Enabled: true})
	v.runActions(size(1280), theme("light"), focused, chromedp.Navigate(address))
	return v
}

func (v *browserTab) runActions(actions ...chromedp.Action[chromedp.Void]) {
	v.t.Helper()
	ctx, cancel := context.WithTimeout(v.ctx, waitTimeout)
	defer cancel()
	if err := chromedp.Do(ctx, actions...); err != nil {
		const files = `performance.getEntries().filter(e => e.responseEnd)
			.map(e => e.name + " after " + Math.round(e.responseEnd) + " ms").join("\n")`
		v.t.Fatalf("%v\nThe page has loaded:\n%s\nIt says:\n%s",
			err, v.evalText(files), v.evalText("document.body.innerText"))
	}
}

// evalText returns the text that an expression gives.
func (v *browserTab) evalText(expression string) string {
	v.t.Helper()
	text, err := chromedp.Run(v.ctx, chromedp.Evaluate[string](expression))
	if err != nil {
		v.t.Fatalf("evaluating %s: %v", expression, err)
	}
	return text
}

func (v *browserTab) evalNumber(expression string) float64 {
	v.t.Helper()
	n, err := strconv.ParseFloat(v.evalText("String("+expression+")"), 64)
	if err != nil {
		v.t.Fatal(err)
	}
	return n
}

// waitUntil waits until a condition holds. It may fail meanwhile, while the page is loaded for instance.
func (v *browserTab) waitUntil(condition string) {
	v.t.Helper()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(50 * time.Millisecond) {
		holds, err := chromedp.Run(v.ctx, chromedp.Evaluate[bool]("Boolean("+condition+")"))
		if err == nil && holds {
			return
		}
		if time.Now().After(end) {
			v.t.Fatalf("never %s (error: %v)\nThe page says:\n%s",
				condition, err, v.evalText("document.body.innerText"))
		}
	}
}

// waitForText waits until the page shows all texts.
func (v *browserTab) waitForText(texts ...string) {
	v.t.Helper()
	for _, text := range texts {
		v.waitUntil(fmt.Sprintf("document.body.innerText.includes(%q)", text))
	}
}

// click clicks a button or link by what stands on it.
func (v *browserTab) click(text string) {
	v.t.Helper()
	path := fmt.Sprintf(`//*[self::button or self::a][normalize-space()=%q]`, text)
	v.reaches(fmt.Sprintf("document.evaluate(%q, document, null, XPathResult.FIRST_ORDERED_NODE_TYPE).singleNodeValue",
		path))
}

// clickSelector clicks what a selector finds first.
func (v *browserTab) clickSelector(selector string) {
	v.t.Helper()
	v.reaches(fmt.Sprintf("document.querySelector(%q)", selector))
}

// reaches clicks an element as soon as a pointer would hit it: not while a dialog that closes still covers it. One
// script looks and clicks, so that no update moves the element in between.
func (v *browserTab) reaches(element string) {
	v.t.Helper()
	const click = `(e => {
		e.scrollIntoView({block: "nearest"})
		const {x, y, width, height} = e.getClientRects()[0]
		const hit = !e.disabled && e.contains(document.elementFromPoint(x + width / 2, y + height / 2))
		if (hit) e.click()
		return hit
	})(%s)`
	v.waitUntil(fmt.Sprintf(click, element))
}

// pressKey presses a key that is a command. Those are not heard while a dialog is open.
func (v *browserTab) pressKey(key string) {
	v.t.Helper()
	v.waitUntil(`!document.querySelector("dialog")`)
	const event = `void document.activeElement.dispatchEvent(new KeyboardEvent("keydown", {key: %q, bubbles: true}))`
	v.runActions(chromedp.Evaluate[chromedp.Void](fmt.Sprintf(event, key)))
}

// typeInto types into a field of a form.
func (v *browserTab) typeInto(field, text string) {
	v.t.Helper()
	input := chromedp.CSS(fmt.Sprintf("[name=%q]", field))
	v.runActions(chromedp.SetValue(input, ""), chromedp.SendKeys(input, text))
}

// dropFile drags a file into the page.
func (v *browserTab) dropFile(file string) {
	v.t.Helper()
	const zone = `document.querySelector(".drop").getBoundingClientRect()`
	drag := input.DispatchDragEventParams{
		X: v.evalNumber(zone+".x") + 20, Y: v.evalNumber(zone+".y") + 20,
		Data: &input.DragData{Files: []string{file}, DragOperationsMask: 1},
	}
	for _, drag.Type = range []input.DispatchDragEventType{"dragEnter", "dragOver", "drop"} {
		v.runActions(command(input.DispatchDragEvent, drag))
	}
}

func abs(t testing.TB, file string) string {
	t.Helper()
	path, err := filepath.Abs(file)
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// size sets the width of the window, in pixels.
func size(width int64) chromedp.Action[chromedp.Void] { return window(width, 800) }

func window(width, height int64) chromedp.Action[chromedp.Void] {
	return command(emulation.SetDeviceMetricsOverride, emulation.SetDeviceMetricsOverrideParams{
		Width: width, Height: height, DeviceScaleFactor: 1, Mobile: width < 640,
	})
}

func theme(name string) chromedp.Action[chromedp.Void] {
	return command(emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{
		{Name: "prefers-color-scheme", Value: name}, {Name: "prefers-reduced-motion", Value: "reduce"},
	}})
}

// command turns a command of the DevTools protocol into an action.
func command[P any](c cdp.Command[P, cdp.Empty], params P) chromedp.Action[chromedp.Void] {
	return chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
		_, err := chromedp.Call(ctx, c, params)
		return err
	})
}

// assertAccessible lets axe-core judge the page.
func (v *browserTab) assertAccessible(name string) {
	v.t.Helper()
	const run = `axe.run({resultTypes: ["violations"]}).then(
		r => r.violations.flatMap(v => v.nodes.map(n => v.id + ": " + n.target + " " + n.failureSummary)).join("\n"))`
	axe := string(readPage(v.t, "../testdata/axe.min.js"))
	v.runActions(chromedp.Evaluate[chromedp.Void]("if (!window.axe) {" + axe + "}"))
	// A page hears of another theme or size only with its next frame.
	v.runActions(chromedp.Evaluate[chromedp.Void]("new Promise(requestAnimationFrame)", chromedp.EvalAwaitPromise))
	found, err := chromedp.Run(v.ctx, chromedp.Evaluate[string](run, chromedp.EvalAwaitPromise))
	if err != nil || found != "" {
		v.t.Errorf("%s: want no accessibility violations, got the error %v and these:\n%s", name, err, found)
	}
}

// pictures writes what the page looks like in both themes, on a desk and on a phone, as artefacts: go test -artifacts.
// Each theme and each size must be accessible, and must not scroll sideways.
func (v *browserTab) pictures(name string) {
	v.t.Helper()
	for _, width := range []int64{1280, 390} {
		for _, colours := range []string{"light", "dark"} {
			v.runActions(size(width), theme(colours))
			if wide := v.evalNumber("document.documentElement.scrollWidth"); wide > float64(width) {
				v.t.Errorf("%s scrolls sideways: it has %v px, the window %d", name, wide, width)
			}
			v.screenshot(fmt.Sprintf("%s-%d-%s.png", name, width, colours))
			if (width == 1280) == (colours == "light") { // Two checks cover both sizes and both themes.
				v.assertAccessible(fmt.Sprint(name, width, colours))
			}
		}
	}
	v.runActions(size(1280), theme("light"))
}

func keepsArtifacts() bool { return flag.Lookup("test.artifacts").Value.String() == "true" }

// screenshot writes an artefact, if go test keeps them.
func (v *browserTab) screenshot(file string) {
	v.t.Helper()
	if !keepsArtifacts() {
		return
	}
	png, err := chromedp.Run(v.ctx, chromedp.FullScreenshot(100))
	if err == nil {
		err = os.WriteFile(filepath.Join(v.t.ArtifactDir(), file), png, 0o600)
	}
	if err != nil {
		v.t.Error(err)
	}
}
