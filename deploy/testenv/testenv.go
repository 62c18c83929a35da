// Package testenv is engine/testenv under the import path of earlier releases. New tests import engine/testenv.
package testenv

import (
	"os/exec"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// Patience is how long a test waits for what should happen at once.
const Patience = testenv.Patience

// HTTP is a client that gives up a request after [Patience]: see [testenv.HTTP].
var HTTP = testenv.HTTP

// Need skips the test unless this kind of test run includes the tools, and they are installed: see [testenv.Need].
func Need(t testing.TB, tools ...string) {
	t.Helper()
	testenv.Need(t, tools...)
}

// Long skips the test under -short: see [testenv.Long].
func Long(t testing.TB) {
	t.Helper()
	testenv.Long(t)
}

// Extended leaves the test to `make test-all`: see [testenv.Extended].
func Extended(t testing.TB) {
	t.Helper()
	testenv.Extended(t)
}

// Missing skips the test for lack of something that [Need] cannot check: see [testenv.Missing].
func Missing(t testing.TB, needs ...string) {
	t.Helper()
	testenv.Missing(t, needs...)
}

// VirtualTime runs test on virtual time: see [testenv.VirtualTime].
func VirtualTime(t *testing.T, test func(*testing.T)) {
	t.Helper()
	testenv.VirtualTime(t, test)
}

// Address reserves a port of 127.0.0.1 until the test ends: see [testenv.Address].
func Address(t testenv.Owner) string {
	t.Helper()
	return testenv.Address(t)
}

// Await waits until look reports done, or fails with what it saw last: see [testenv.Await].
func Await[T any](t testing.TB, what string, look func() (seen T, done bool)) T {
	t.Helper()
	return testenv.Await(t, what, look)
}

// AwaitEqual waits until get returns want: see [testenv.AwaitEqual].
func AwaitEqual[T comparable](t testing.TB, what string, want T, get func() T) {
	t.Helper()
	testenv.AwaitEqual(t, what, want, get)
}

// AwaitText waits until get returns a text that contains part: see [testenv.AwaitText].
func AwaitText(t testing.TB, part string, get func() string) string {
	t.Helper()
	return testenv.AwaitText(t, part, get)
}

// Receive is <-from with a deadline: see [testenv.Receive].
func Receive[T any](t testing.TB, what string, from <-chan T) T {
	t.Helper()
	return testenv.Receive(t, what, from)
}

// Command is [exec.Command] with a deadline: see [testenv.Command].
func Command(name string, args ...string) *exec.Cmd { return testenv.Command(name, args...) }

// Eventually waits until done returns true.
//
// Deprecated: use [Await], which shows what it saw last.
func Eventually(t testing.TB, what string, done func() bool) {
	t.Helper()
	AwaitEqual(t, what, true, done)
}
