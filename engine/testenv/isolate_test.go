package testenv

import (
	"os"
	"slices"
	"strings"
	"testing"
)

func TestEveryPackageThatStartsProcessesIsIsolatedInItsTests(t *testing.T) {
	Need(t, "go")
	DependOn(t, "../..")
	const format = `{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}} {{join .Imports " "}} ` +
		`{{join .TestImports " "}} {{join .XTestImports " "}}{{end}}`

	out, err := Command("go", "list", "-e", "-f", format, "../../...").Output()
	if err != nil {
		t.Fatal(err)
	}

	for line := range strings.Lines(string(out)) {
		packages := strings.Fields(line) // The package itself comes first.
		if slices.Contains(packages, "os/exec") && !slices.Contains(packages, self) {
			t.Errorf("%s imports os/exec, so one of its tests must import _ %q", packages[0], self)
		}
	}
}

func TestOnlyDownloadsGetTheProxyAndItIsNotForThisMachine(t *testing.T) {
	proxy := "HTTPS_PROXY=http://" + Address(t)
	t.Setenv("HTTPS_PROXY", strings.TrimPrefix(proxy, "HTTPS_PROXY="))
	t.Setenv("no_proxy", ".example")
	defer func(was []string) { proxySettings = was }(proxySettings)
	proxySettings = nil

	removeVariables()

	if got := os.Getenv("HTTPS_PROXY"); got != "" {
		t.Errorf("HTTPS_PROXY is %q, want it removed", got)
	}
	const bypass = "127.0.0.1,localhost,.example"
	want := []string{proxy, "no_proxy=.example", "no_proxy=" + bypass, "NO_PROXY=" + bypass} // The last value counts.
	if got := DownloadEnv(); !slices.Equal(got, want) {
		t.Errorf("downloads get %q, want %q", got, want)
	}
}

func TestDownloadsKeepTheirVariablesIfNoneWasRemoved(t *testing.T) {
	defer func(was []string) { proxySettings = was }(proxySettings)
	proxySettings = nil

	got := DownloadEnv()

	if got != nil {
		t.Errorf("downloads get %q, want nothing that replaces their own no_proxy", got)
	}
}
