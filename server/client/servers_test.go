package client

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSpellingsOfAURL(t *testing.T) {
	for text, want := range map[string]string{
		"a:1":                       "http://a:1",
		"[::1]:7707/permitd/":       "http://[::1]:7707/permitd",
		" HTTPS://a/ , ws://b:2,\n": "https://a http://b:2",
		"WSS://me:secret@a/x%2Fy":   "https://a/x%2Fy",
	} {
		var s servers
		if err := s.parse(text, nil); err != nil {
			t.Fatal(err)
		}
		var got []string
		for e := s.current.Load(); len(got) < s.count; e = e.next {
			got = append(got, e.url)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%q: got the servers %v, want [%s]", text, got, want)
		}
	}
}

func TestAnInvalidConfigIsRefusedWithoutShowingSecrets(t *testing.T) {
	for _, cfg := range []Config{
		{URL: ","},
		{URL: "a"},
		{URL: "http:/a"},
		{URL: "a:99999"},
		{URL: "a:1,ftp://b"},
		{URL: "redis://:secret@a"},
		{URL: "http://me:secret,x@a"},
		{URL: "http://a?token=secret"},
		{URL: "a:1", Token: "secret\nsecret"},
	} {
		if _, err := New(cfg); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("New(%+v): got %v, want an error that hides the secret", cfg, err)
		}
	}
}

func TestTheEnvironmentCountsOnlyWithoutAURL(t *testing.T) {
	check := func(cfg Config, url, authorization string) {
		t.Helper()
		c, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		e := c.servers.current.Load()
		if header := e.header(c.servers.token.current()); e.url != url || header.Get("Authorization") != authorization {
			t.Errorf("got %s with the headers %v, want %s with the Authorization %q", e.url, header, url, authorization)
		}
	}

	// Each value is named for where it comes from: env, code or file.
	t.Setenv("PERMITD_URL", "env:1")
	t.Setenv("PERMITD_TOKEN", "env\n")
	check(Config{}, "http://env:1", "Bearer env")
	check(Config{Token: "code"}, "http://env:1", "Bearer code")

	// A token file wins over PERMITD_TOKEN.
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte("file\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PERMITD_TOKEN_FILE", file)
	check(Config{}, "http://env:1", "Bearer file")

	// The file is no certificate, which matters only to a client that reads the environment.
	t.Setenv("PERMITD_CA", file)
	check(Config{URL: "code:1"}, "http://code:1", "")
	if _, err := New(Config{}); err == nil || !strings.Contains(err.Error(), "PERMITD_CA") {
		t.Errorf("New: got %v, want an error that names PERMITD_CA", err)
	}
}
