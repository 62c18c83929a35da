package server_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// A user copies the Example into a program, and uploads a policy. The compiler's child is that same program, and must
// not run its main, which would start another child. This main ends in a child, so that a bug cannot fork for ever.
func TestTheExampleUploadsAPolicyAsAProgramOfItsOwn(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testenv.DependOn(t, "..") // Only subprocesses read the program's packages and starter.wasm.
	const mainFunction = `func main() {
	if len(os.Args) > 1 {
		self, _ := os.Executable()
		_ = os.WriteFile(self+".child", nil, 0o600)
		return
	}`
	const upload = `module, err := os.Open("../policies/guests/c/starter.wasm")
	if err == nil {
		_, err = c.PutPolicy(ctx, "starter", module)
	}
	if err != nil {
		return err
	}
	fmt.Println("uploaded")
	return uploadUnderLimit(ctx, c)`
	example, err := os.ReadFile("example_test.go")
	testenv.NoError(t, err)
	program := filepath.Join(t.TempDir(), "example")
	testenv.WriteFile(t, program+".go", strings.NewReplacer("package server_test", "package main",
		"func Example() {", mainFunction, "return uploadUnderLimit(ctx, c)", upload).Replace(string(example)))
	build := testenv.Command("go", "build", "-ldflags=-s -w", "-o", program, program+".go")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building the example: %v\n%s", err, out)
	}

	out, err := testenv.Command(program).CombinedOutput()

	if want := "uploaded\nuploading with 3 of 100 permits\n"; err != nil || !strings.Contains(string(out), want) {
		t.Errorf("got the error %v and the output %q, want %q", err, out, want)
	}
	if _, err := os.Stat(program + ".child"); err == nil {
		t.Error("got a child that ran main, want one that only compiles")
	}
}
