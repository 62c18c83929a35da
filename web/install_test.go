package web

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/testenv"
)

const installPage = "docs/clients.md"

// The page is followed in an empty project that knows nothing of the checkout. Then all is uninstalled and installed again from release
// files, and the page's tests run once more. Maven's local repository keeps both jars.
func TestTheProgramAndEachClientInstallAsTheManualSays(t *testing.T) {
	t.Parallel()
	const venv = "../deploy/clients/.venv/bin/"
	testenv.Need(t, "git", "java", "javac", "mvn", venv+"pip", venv+"node", venv+"npm")
	if _, err := os.Stat("../.git"); err != nil {
		testenv.Missing(t, "a git checkout")
	}
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile(installPage)
	if err != nil {
		t.Fatal(err)
	}
	bin := t.TempDir()
	r := newReader(t, bin)
	r.env = append(r.env, "SRC="+root, "BIN="+bin, "DIST="+filepath.Join(t.TempDir(), "dist"), "GOWORK=off", "PYTHONPATH=",
		"JAVA_TOOL_OPTIONS=-XX:TieredStopAtLevel=1 -XX:+UseSerialGC", "PIP_COMPILE=false", "npm_config_audit=false", "npm_config_update_notifier=false")
	r.openShell()
	script := func(text string) {
		t.Helper()
		for command := range strings.Lines(strings.ReplaceAll(text, "linux_amd64", runtime.GOOS+"_"+runtime.GOARCH)) {
			if said, code := r.run(command); code != "0" {
				t.Fatalf("$ %s\n%s", command, said)
			}
		}
	}
	script(`"$SRC/deploy/release.sh" --host "$DIST" v0.0.1
		(cd "$DIST" && sha256sum -c checksums.txt && test "$(grep -c 'permitd-0.0.1[-.]' checksums.txt)" = 3)
		go mod init example/export && echo {} >package.json && mkdir -p src/test/java
		python -m venv --without-pip .env && . .env/bin/activate && export PIP_PYTHON=$PWD/.env/bin/python`)

	blocks := blocksOf(page)
	fromCheckout, fromRelease := blocks[:len(blocks)-1], blocks[len(blocks)-1]
	for _, b := range fromCheckout {
		if b.language == "sh" {
			script(b.text)
		} else {
			r.follow(b)
		}
	}

	script(`pip uninstall -y permitd && rm -r "$BIN/permitd" node_modules package-lock.json && echo {} >package.json
		sed -i.bak -E '/io.github.permitd/s/<version>[^<]+/<version>0.0.1/' pom.xml`)
	script(fromRelease.text + `permitd version | grep -F 0.0.1 && permitd run exports --limit 1 -- true`)
	for _, b := range fromCheckout {
		if b.language == "console" {
			r.follow(b)
		}
	}
}
