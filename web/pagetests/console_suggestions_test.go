package pagetests

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/engine/testenv"
)

// The console writes a command with a name, and sets it as code within a sentence, as it does with the server's advice.
// A real shell then runs what the page shows, with a permitd that prints its arguments.
func TestASuggestedCommandKeepsAnyNameWhole(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "sh")
	v := openTab(t, serve(t).url)
	const show = `(async name => {
		const {render} = await import("preact")
		const {commandFor} = await import("./syntax.js")
		const {withCode} = await import("./ui.js")
		const sentence = document.body.appendChild(document.createElement("p"))
		render(withCode(name + " is paused, so run \x60" + commandFor("resume", name) + "\x60."), sentence)
		return sentence.querySelector("code:last-of-type").innerText
	})(%q)`
	for _, name := range []string{
		"db", "Bob's report", "two  spaces", "$(echo x)", "a`b", "`echo x`", `a\`, "a\\`b", "*", "-x",
	} {
		shown, err := chromedp.Run(v.ctx, chromedp.Evaluate[string](fmt.Sprintf(show, name), chromedp.EvalAwaitPromise))
		testenv.NoError(t, err)

		got, err := testenv.Command("sh", "-c", `permitd() { printf '<%s>' "$@"; }; `+shown).CombinedOutput()

		want := "<resume><" + name + ">"
		if strings.HasPrefix(name, "-") {
			want = "<resume><--><" + name + ">"
		}
		if string(got) != want {
			t.Errorf("%s passes %s (error: %v), want %s", shown, got, err, want)
		}
		if strings.Contains(name, `\`) && !strings.Contains(shown, `'\\'`) {
			t.Errorf("got %s, want the backslash outside the quotes, as fish needs it", shown)
		}
	}
}
