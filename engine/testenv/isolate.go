package testenv

import (
	"os"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
)

// init isolates the test binary from the person who runs it. Every process that a test starts, in whatever way, then
// inherits neither that person's terminal, nor their PERMITD_* and proxy variables.
func init() {
	watchIfAsked()
	if !startedByGoTest() {
		return
	}
	removeVariables()
	if err := leaveTerminal(); err != nil {
		panic("testenv: leaving the terminal: " + err.Error())
	}
}

// startedByGoTest reports whether `go test` has started this process for one of permitd's packages. It is false when a
// test starts its own binary as permitd, under a debugger, and in other modules, which import this package through
// redistest.
func startedByGoTest() bool {
	ours := strings.HasPrefix(testedPackage(), module+"/")
	return ours && slices.Contains(os.Args, "-test.paniconexit0") // go test always passes this flag.
}

const module = "github.com/permitd/permitd"

// testedPackage returns the import path of the package whose tests this process runs.
func testedPackage() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	return strings.TrimSuffix(info.Path, ".test")
}

var proxyVariable = regexp.MustCompile(`(?i)^(http|https|all|no)_proxy$`)

// proxySettings has the proxy variables that were removed, as NAME=VALUE.
var proxySettings []string

func removeVariables() {
	for _, setting := range os.Environ() {
		name, _, _ := strings.Cut(setting, "=")
		isProxy := proxyVariable.MatchString(name)
		if isProxy {
			proxySettings = append(proxySettings, setting)
		}
		if isProxy || strings.HasPrefix(name, "PERMITD_") {
			_ = os.Unsetenv(name) // The name is valid.
		}
	}
}

// DownloadEnv returns the proxy variables of the person who runs the tests, as NAME=VALUE. They are only for a process
// that must reach a package registry. Requests to this machine bypass the proxy. It returns nil if no such variable was
// removed, as in a program that is not a test.
func DownloadEnv() []string {
	if len(proxySettings) == 0 {
		return nil
	}
	bypass := "127.0.0.1,localhost"
	for _, setting := range proxySettings {
		name, hosts, _ := strings.Cut(setting, "=")
		if strings.EqualFold(name, "no_proxy") && hosts != "" {
			bypass += "," + hosts
		}
	}
	return append(slices.Clone(proxySettings), "no_proxy="+bypass, "NO_PROXY="+bypass)
}
