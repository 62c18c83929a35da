package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	"sigs.k8s.io/yaml"

	"github.com/permitd/permitd/engine/testenv"
)

func TestKubernetesKnowsEveryField(t *testing.T) {
	files, err := filepath.Glob("../../kubernetes/base/*.yaml")
	files = slices.DeleteFunc(files, func(file string) bool { return filepath.Base(file) == "kustomization.yaml" })
	if err != nil || len(files) == 0 {
		t.Fatalf("got the files %v and the error %v, want at least one file", files, err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, object := range bytes.Split(text, []byte("\n---\n")) {
			var kind struct{ APIVersion, Kind string }
			if err := yaml.Unmarshal(object, &kind); err != nil {
				t.Fatalf("%s: %v", file, err)
			}
			into := map[string]any{
				"apps/v1 Deployment": &apps.Deployment{}, "apps/v1 StatefulSet": &apps.StatefulSet{}, "v1 Service": &core.Service{},
				"policy/v1 PodDisruptionBudget": &policy.PodDisruptionBudget{}, "networking.k8s.io/v1 NetworkPolicy": &networking.NetworkPolicy{},
			}[kind.APIVersion+" "+kind.Kind]
			if into == nil {
				t.Errorf("%s: %s %s is unknown here", file, kind.APIVersion, kind.Kind)
			} else if err := yaml.UnmarshalStrict(object, into); err != nil {
				t.Errorf("%s: %s: %v", file, kind.Kind, err)
			}
		}
	}
}

func TestPrometheusTakesItsFiles(t *testing.T) {
	t.Parallel()
	run(t, "promtool", "check", "config", "../../prometheus/prometheus.yml")
	run(t, "promtool", "check", "config", "--syntax-only", "../../prometheus/kubernetes.yml") // its token is not here
	run(t, "promtool", "test", "rules", "../../prometheus/permitd.rules.test.yml")
}

func TestSystemdTakesTheUnit(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../systemd/permitd.service")
	if err != nil {
		t.Fatal(err)
	}
	unit := filepath.Join(t.TempDir(), "permitd.service")
	there := strings.ReplaceAll(string(text), "/usr/local/bin/permitd", "/bin/true") // it must exist
	if err := os.WriteFile(unit, []byte(there), 0o600); err != nil {
		t.Fatal(err)
	}
	run(t, "systemd-analyze", "verify", unit)
	run(t, "systemd-analyze", "security", "--offline=true", "--threshold=15", unit) // of 100
}

func run(t *testing.T, name string, args ...string) {
	t.Helper()
	testenv.Need(t, name)
	// These programs only compute, for as long as the machine needs. So they have no deadline but that of go test.
	if said, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput(); err != nil {
		t.Errorf("%s: %v\n%s", name, err, said)
	}
}
