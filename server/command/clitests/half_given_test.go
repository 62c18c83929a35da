package clitests

import (
	"os"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// A half-given setting, such as one that a script has left empty, must not make a command less safe or change its store.

// runInEmptyDirectory runs a command line in an empty directory. Words such as PERMITD_REDIS= set variables.
func runInEmptyDirectory(t *testing.T, line string) result {
	t.Chdir(t.TempDir())
	var args []string
	for word := range strings.FieldsSeq(strings.ReplaceAll(line, "ADDR", testenv.Address(t))) {
		if name, value, _ := strings.Cut(word, "="); strings.HasPrefix(name, "PERMITD_") {
			t.Setenv(name, value)
		} else {
			args = append(args, word)
		}
	}
	return permitd(t, "", args...)
}

func TestAHalfGivenSettingIsRefusedBeforeAStoreIsCreated(t *testing.T) {
	const (
		serve = "serve --listen 127.0.0.1:0 "
		proxy = "proxy api --forward-auth --listen 127.0.0.1:0 --url ADDR "
	)
	for line, want := range map[string]string{
		serve + "PERMITD_REDIS=":                            "PERMITD_REDIS is empty",
		serve + "--redis=":                                  "PERMITD_REDIS is empty",
		serve + "--redis= PERMITD_REDIS=ADDR":               "PERMITD_REDIS is empty",
		serve + "--redis ADDR --redis= --redis=":            "PERMITD_REDIS is empty",
		serve + "PERMITD_REDIS= PERMITD_DATA=":              "PERMITD_REDIS is empty",
		serve + "PERMITD_TOKENS=":                           "PERMITD_TOKENS is empty",
		serve + "--tokens= PERMITD_INSECURE=false":          "PERMITD_TOKENS is empty",
		serve + "--data=":                                   "--data is empty: give",
		serve + "--redis ADDR --redis-prefix=":              "--redis-prefix is empty: give",
		serve + "--tls-cert= --tls-key=":                    "--tls-cert is empty: give",
		serve + "--insecure --allow-host=":                  "--allow-host is empty: give",
		serve + "--listen=":                                 "--listen is empty: give",
		serve + "--redis rediss://ADDR --redis-ca=":         "--redis-ca is empty: give",
		serve + "--redis ADDR PERMITD_REDIS_CA=ca.pem":      "--redis-ca needs a node that begins with rediss://",
		serve + "--redis ADDR --redis-cert a --redis-key b": "--redis-cert needs a node that begins with rediss://",

		"restore --wait 1s PERMITD_REDIS=":                   "PERMITD_REDIS is empty",
		"restore --wait 1s PERMITD_RDIS=ADDR":                "unknown variable PERMITD_RDIS",
		"restore --wait 1s --data=":                          "--data is empty: give",
		"restore --wait 1s --redis-prefix shop":              "--redis-prefix needs --redis",
		"restore --redis ADDR --redis-ca ca.pem":             "--redis-ca needs a node",
		"move --to-redis ADDR PERMITD_REDIS=":                "PERMITD_REDIS is empty",
		"move --to-redis ADDR --redis-ca ca.pem":             "--redis-ca needs a node",
		"move --redis ADDR --to-data new --redis-prefix=":    "--redis-prefix is empty: give",
		"move --data old --to-redis ADDR --to-redis-prefix=": "--to-redis-prefix is empty: give",

		proxy + "--url=":                   "--url is empty: give",
		proxy + "--listen=":                "--listen is empty: give",
		proxy + "--rate=":                  "--rate is empty: give",
		proxy + "--name-by=":               "--name-by is empty: give",
		proxy + "--url https://ADDR --ca=": "--ca is empty: give",
		proxy + "PERMITD_CA=ca.pem":        "needs a --url that begins with https://",
	} {
		t.Run(line, func(t *testing.T) {
			runInEmptyDirectory(t, line).expectStderr(t, line, cli.ExitConfiguration, want)

			if files, _ := os.ReadDir("."); len(files) > 0 {
				t.Errorf("got the files %v, want none", files)
			}
		})
	}
}

// Each line passes the checks of its flags, and then fails on the file "missing".
func TestAnEmptySettingIsAcceptedIfItIsOptionalOrItsAlternativeIsChosen(t *testing.T) {
	const serve = "serve --listen 127.0.0.1:0 --declare missing "
	for _, line := range []string{
		serve + "PERMITD_REDIS= PERMITD_DATA=store",
		serve + "PERMITD_REDIS= --redis ADDR",
		serve + "PERMITD_TOKENS= PERMITD_INSECURE=true",
		serve + "PERMITD_TOKENS= --tokens tokens.yaml",
		serve + "--redis ADDR PERMITD_DATA= PERMITD_REDIS_PREFIX= PERMITD_REDIS_CA= PERMITD_TLS_CERT= PERMITD_TLS_KEY=",
		serve + "--insecure PERMITD_ALLOW_HOST= PERMITD_LISTEN=",
		serve + "--redis ADDR --redis-ca= --allow-host=",
		serve + "--redis ADDR --from-redis rediss://ADDR/1 --redis-ca ca.pem",
		"restore missing --data store PERMITD_REDIS= PERMITD_REDIS_PREFIX=shop",
		"move --data missing --to-redis rediss://ADDR --redis-ca ca.pem --redis-prefix shop",
	} {
		t.Run(line, func(t *testing.T) {
			runInEmptyDirectory(t, line).expectStderr(t, line, cli.ExitConfiguration, "no such file")
		})
	}
}
