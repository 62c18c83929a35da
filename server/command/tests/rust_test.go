package tests

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests build policies from the Rust starter that permitd policy new writes, and run them with policy test.

// rustProject is the directory of a Rust starter.
type rustProject struct {
	t   *testing.T
	dir string
}

func newRustProject(t *testing.T) rustProject {
	t.Helper()
	testenv.Need(t, "make")
	p := rustProject{t, t.TempDir()}
	const probe = `command -v cargo && ` +
		`test -d "$(rustc --edition 2024 --target wasm32-unknown-unknown --print target-libdir)"`
	if _, err := p.shell(probe); err != nil {
		testenv.Missing(t, "Rust for wasm32-unknown-unknown")
	}
	mustRun(t, "policy", "new", p.dir, "--lang", "rust")
	return p
}

// shell runs a script in the project. It prefers the toolchain that `make tools` may have installed.
func (p rustProject) shell(script string) (string, error) {
	tools, err := filepath.Abs("../../../deploy/clients/.venv/rust/bin")
	if err != nil {
		return "", err
	}
	cmd := testenv.Command("sh", "-c", script)
	cmd.Dir = p.dir
	cmd.Env = append(os.Environ(), "PATH="+tools+":"+os.Getenv("PATH"))
	cmd.Env = append(cmd.Env, testenv.DownloadEnv()...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// build runs a script that must compile without a warning.
func (p rustProject) build(script string) {
	p.t.Helper()
	out, err := p.shell(script)
	if err != nil || strings.Contains(out, "warning: `p") || strings.Contains(out, " emitted") {
		p.t.Fatalf("%s: got the error %v and this output, want success without warnings:\n%s", script, err, out)
	}
}

func (p rustProject) write(name, text string) {
	p.t.Helper()
	if err := os.WriteFile(filepath.Join(p.dir, name), []byte(text), 0o600); err != nil {
		p.t.Fatal(err)
	}
}

// expectCases runs cases.yaml against policy.wasm. Virtual time stands still while the policy computes, so it cannot
// time out.
func (p rustProject) expectCases(code int, printed string) {
	p.t.Helper()
	testenv.VirtualTime(p.t, func(t *testing.T) {
		r := permitd(t, "", "policy", "test", filepath.Join(p.dir, "policy.wasm"), filepath.Join(p.dir, "cases.yaml"))
		r.expectOutput(t, "policy test", code, printed)
	})
}

func TestTheRustStarterBuildsWithCargoAndPassesItsCases(t *testing.T) {
	t.Parallel()
	p := newRustProject(t)
	p.build("CARGO_NET_OFFLINE=true make build")
	p.expectCases(0, "3 of 3 cases passed")

	p.write("src/lib.rs", `#[unsafe(no_mangle)]
pub extern "C" fn evaluate(_: i64, _: i64, _: i64, _: i64) -> i64 { permitd::config_string().parse().unwrap_or(9) }`)
	p.write("cases.yaml", `[{config: "7", expect: {weight: 7}}, {expect: {weight: 9}}]`)
	p.build("make build")
	p.expectCases(0, "2 of 2 cases passed")
}

func TestTheRustSDKWorksWithoutStdAsACrateAndAsACopiedFile(t *testing.T) {
	t.Parallel()
	const policy = `#[unsafe(no_mangle)]
pub extern "C" fn evaluate(n: i64, _: i64, _: i64, _: i64) -> i64 {
    assert!(n != 77, "no tier for {}", n);
    permitd::NO_OPINION
}`
	p := newRustProject(t)
	p.write("cases.yaml", "- {permits: 77, expect: {weight: 77}}")
	p.write("src/lib.rs", "#![no_std]\n"+policy)
	p.build("cargo add --offline permitd --path permitd --no-default-features && make build")
	p.expectCases(1, "panicked at src/lib.rs:4:5: no tier for 77")

	p.write("policy.rs", "#![no_std]\nmod permitd;\n"+policy)
	p.build("cp permitd/permitd.rs . && " +
		"rustc --target wasm32-unknown-unknown -O -C panic=abort --crate-type cdylib policy.rs")
	p.expectCases(1, "panicked at policy.rs:5:5: no tier for 77")
}

func TestTheManualsRustPolicyUsesSerdeAndItsPanicReachesTheFault(t *testing.T) {
	t.Parallel()
	p := newRustProject(t)
	if out, err := p.shell("cargo add serde_json@1 && cargo fetch"); err != nil {
		t.Log(out)
		testenv.Missing(t, "serde_json from crates.io")
	}
	manual, err := os.ReadFile("../../../web/docs/policy-writing.md")
	if err != nil {
		t.Fatal(err)
	}
	_, source, _ := strings.Cut(string(manual), "```rust unchecked\n")
	source, _, _ = strings.Cut(source, "```")
	p.write("src/lib.rs", source)
	p.build("make build")
	p.expectCases(0, "3 of 3 cases passed") // These are the starter's own cases.
	p.write("cases.yaml", `[{attributes: {items: "[1, {}, 3]"}, expect: {weight: 3}}, `+
		`{attributes: {items: "[]"}, expect: {decision: none}}]`)
	p.expectCases(0, "2 of 2 cases passed")
	p.write("cases.yaml", "- {attributes: {items: all}, expect: {decision: deny}}")
	p.expectCases(1, "trap: panicked at src/lib.rs:4:73: items is a list: ")
}
