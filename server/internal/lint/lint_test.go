package lint

import (
	"archive/zip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
)

// fieldsWarnedOf returns the fields that get a warning in a definition whose quotas have this zone.
func fieldsWarnedOf(zone string) (fields []string) {
	quotas := budgets{"daily": {Quota: 5, Zone: zone}}
	d := definition{Budgets: quotas, ShareBudgets: map[string]budgets{"*": quotas}}
	for _, w := range Definition("api", false, d) {
		fields = append(fields, strings.Join(w.Field, "."))
	}
	return fields
}

func TestAZoneThatOnlySomeHostsKnowGetsAWarning(t *testing.T) {
	t.Parallel()
	want := []string{"budgets.daily.zone", "share_budgets.*.daily.zone"}
	for _, zone := range []string{
		"posix/Asia/Tokyo", "right/UTC", "./localtime", "posixrules", "Asia//Tokyo", "asia/tokyo", "Company/Office",
	} {
		if diff := cmp.Diff(want, fieldsWarnedOf(zone)); diff != "" {
			t.Errorf("%s: fields with a warning (-want +got):\n%s", zone, diff)
		}
	}
}

// Package time/tzdata is made of the archive that this test reads.
func TestNoBuiltInZoneGetsAWarning(t *testing.T) {
	t.Parallel()
	root, err := testenv.Command("go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	archive, err := zip.OpenReader(filepath.Join(strings.TrimSpace(string(root)), "lib/time/zoneinfo.zip"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = archive.Close() }()

	for _, zone := range archive.File {
		if fields := fieldsWarnedOf(zone.Name); fields != nil {
			t.Errorf("%s: got warnings about %q, want none", zone.Name, fields)
		}
	}
}
