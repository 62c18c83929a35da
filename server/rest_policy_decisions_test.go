package server

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/permitd/permitd/policies"
)

func TestOnlyOperatorsOfASemaphoreSeeWhatItsPolicySaid(t *testing.T) {
	t.Parallel()
	const reader = "Authorization: Bearer read-token"
	tokens, err := ReadTokens([]byte(opsEntry + dbEntry + "- {name: reader, sha256: " + hashOf("read-token") + ", scopes: [lease, read]}\n"))
	if err != nil {
		t.Fatal(err)
	}
	host, err := policies.New(policies.Config{Engine: policies.Interpreter})
	if err != nil {
		t.Fatal(err)
	}
	s := serve(t, func(c *Config) { c.Policies, c.Tokens = host, tokens })
	for name, file := range map[string]string{"double": "guests/c/starter.wasm", "crash": "testdata/crash-rust.wasm"} {
		module, err := os.ReadFile("../policies/" + file)
		if err != nil {
			t.Fatal(err)
		}
		s.expectStatus(201, "PUT", "/v1/policies/"+name, string(module), ops)
	}
	expect := func(text, has, lacks string) {
		t.Helper()
		if !strings.Contains(text, has) || strings.Contains(text, lacks) {
			t.Errorf("want %q and no %q: %s", has, lacks, text)
		}
	}
	const other, log, panicked, reason = "/v1/semaphores/other", "/v1/policies/crash/decisions", `"detail":"panicked at`, "only gold"
	s.expectStatus(201, "PUT", db,
		`{"limit":10,"policy":{"name":"double","timeout":"500ms"},"shadow":{"name":"crash","timeout":"500ms"}}`, ops)
	s.expectStatus(201, "PUT", other,
		`{"limit":10,"policy":{"name":"crash","timeout":"500ms","on_fault":"allow_requested"}}`, ops)

	expect(s.expectStatus(200, "POST", db+"/acquire", "permits=2&attr.key=secret", reader), `"weight":4`, reason)
	expect(s.expectStatus(200, "POST", other+"/acquire", "permits=2", reader), `"policy_fault":"trap"`, "panicked")
	expect(s.expectStatus(200, "GET", db+"/leases", "", dba), `"policy_reason":"only gold`, "policy_fault")
	expect(s.expectStatus(200, "GET", db+"/leases", "", reader), `"weight":4`, reason)

	s.awaitText("secret", log+"?differences=true", dba)
	s.expectStatus(403, "GET", log, "", reader)
	s.expectStatus(403, "GET", log+"?semaphore=other", "", dba)
	s.expectStatus(400, "GET", log+"?faults=true&differences=true", "", dba)
	s.expectStatus(404, "GET", "/v1/policies/none/decisions", "", dba)
	expect(s.expectStatus(200, "GET", log, "", dba), panicked, `"other"`)
	expect(s.expectStatus(200, "GET", log+"?semaphore=other&faults=true", "", ops), `"on_fault":"allow_requested"`,
		"secret")
	expect(s.expectStatus(200, "GET", "/v1/policies/crash", "", reader), `"kind":"trap"`, panicked)
	expect(s.expectStatus(200, "GET", "/v1/policies/crash", "", dba), panicked, `"other"`)

	for topic, text := range map[string]string{"semaphore:db": reason, "policies": "detail:panicked at"} {
		for token, sees := range map[string]bool{dba: true, reader: false} {
			w := s.open(token)
			w.send(`{"type":"watch","ref":"w","topic":%q}`, topic)
			if state := fmt.Sprint(w.expect("state")); strings.Contains(state, text) != sees {
				t.Errorf("%s watches %s: got %s; want %q in it: %v", token, topic, state, text, sees)
			}
		}
	}
}
