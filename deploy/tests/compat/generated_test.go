package compat

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/openapi"
)

// The test downloads OpenAPI Generator, and generates a Go client from the document. testdata/generated then uses
// that client against a server, and fails if a call goes wrong. Under `make compat`, it must also work with a server of
// release 0.15, which refuses the field stay. So the client must send no field that its user has not set.
func TestAGeneratedClientDeclaresAcquiresEditsIsRefusedAndReleases(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "java", "mvn")
	released.Need(t)
	const version = "7.27.0"
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "openapi.json"), openapi.Document, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(dir, os.DirFS("testdata/generated")); err != nil {
		t.Fatal(err)
	}

	for _, args := range [][]string{
		{
			"mvn", "-B", "-q", "dependency:copy",
			"-Dartifact=org.openapitools:openapi-generator-cli:" + version, "-DoutputDirectory=.",
		},
		{
			"java", "-jar", "openapi-generator-cli-" + version + ".jar", "generate",
			"-g", "go", "-i", "openapi.json", "-o", "api",
			"-p", "withGoMod=false", "--global-property", "apiTests=false,apiDocs=false,modelDocs=false",
		},
		{"go", "mod", "init", "example.com/generated"},
		{"go", "get", "gopkg.in/validator.v2@v2.0.1"},
		{"go", "build", "-o", "client", "."},
	} {
		cmd := testenv.Command(args[0], args[1:]...)
		cmd.Dir = dir
		// These options make short runs of Java faster.
		cmd.Env = append(os.Environ(), "JDK_JAVA_OPTIONS=-XX:TieredStopAtLevel=1 -XX:+UseSerialGC")
		cmd.Env = append(cmd.Env, testenv.DownloadEnv()...)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("running %v: %v\n%s", cmd, err, out)
		}
	}

	for _, program := range withProgramOf(released.V15) {
		run(t, 0, filepath.Join(dir, "client"), start(t, program, newStore(t, "file").flags()...).url)
	}
}
