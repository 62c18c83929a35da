package compat

import (
	"regexp"
	"strings"
	"testing"
)

func TestTheProgramAndEveryPackageHaveTheSameVersion(t *testing.T) {
	t.Parallel()
	want := strings.Fields(run(t, 0, current, "version"))[1]
	for file, before := range map[string]string{
		"deploy/clients/python/pyproject.toml": `version = "`,
		"deploy/clients/java/pom.xml":          `<version>`,
		"deploy/clients/spring/pom.xml":        `<version>`,
		"web/static/package.json":              `"version": "`,
		"deploy/kubernetes/kustomization.yaml": `newTag: `,
		"CHANGELOG.md":                         `## `,
	} {
		text := readFile("../../../" + file)
		m := regexp.MustCompile(`(?m)^ *` + before + `([\w.-]+)`).FindStringSubmatch(text)
		if m == nil || m[1] != want {
			t.Errorf("%s has %q, want %s", file, m, want)
		}
	}
}
