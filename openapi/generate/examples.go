package main

import (
	"encoding/json"
	"fmt"
	"path"
	"strings"

	"github.com/getkin/kin-openapi/openapi3"
)

// examples has a request body for each schema. The explorer prefills them, and a test of package server sends them. A
// word in capitals stands for a value that only the reader has.
var examples = map[string]string{
	"acquireRequest":        `{"limit":5,"ttl":"5m"}`,
	"acquireSeveralRequest": `{"permits":{"demo-gpu":2,"demo-licence":1},"limit":5}`,
	"consumeRequest":        `{"rate":"10/m","wait":"1s"}`,
	"consumeSeveralRequest": `{"permits":{"demo-gpu":1,"demo-licence":1},"limit":5}`,
	"holdRequest":           `{"limit":5,"wait":"1h"}`,
	"holdSeveralRequest":    `{"permits":{"demo-gpu":2,"demo-licence":1},"limit":5}`,
	"renewRequest":          `{"lease":"LEASE"}`,
	"releaseRequest":        `{"lease":"LEASE"}`,
	"definitionRequest":     `{"limit":10,"budgets":{"requests":{"rate":"100/1m"}}}`,
	"refillRequest":         `{"budget":"requests"}`,
	"pauseAllRequest":       `{"reason":"release freeze"}`,
	"topUpRequest":          `{"budget":"requests","amount":50}`,
	"question":              `{"config":"attribute tier\ngold 1\n* 4","attributes":{"tier":"silver"}}`,
	"activateRequest":       `{"sha256":"HASH"}`,
	"tokenRequest":          `{"name":"demo-page","semaphores":["demo"],"ttl":"10m"}`,
	"fleetlockRequest":      `{"client_params":{"id":"machine-1","group":"demo"}}`,
	"recoverRequest":        `{"without":["NODE"]}`,
	"resumeRequest":         `{"reason":"all jobs have stopped"}`,
}

// addExamples gives an example to each request body, and to the required parameters that can have one.
func addExamples(doc *openapi3.T) error {
	for route, item := range doc.Paths.Map() {
		for method, op := range item.Operations() {
			values := map[string]any{"name": "demo", "pattern": "demo/*", "fleet-lock-protocol": "true"}
			if strings.HasPrefix(route, "/v1/policies/") && (method == "GET" || method == "POST") {
				values["name"] = "builtin:weights" // every server has it
			}
			for _, p := range op.Parameters {
				p.Value.Example = values[p.Value.Name]
			}
			if op.RequestBody == nil {
				continue
			}
			body := op.RequestBody.Value.Content["application/json"]
			request := path.Base(body.Schema.Ref)
			if examples[request] == "" {
				return fmt.Errorf("%s has no example; add one to openapi/generate/examples.go", request)
			}
			body.Example = json.RawMessage(examples[request])
		}
	}
	return nil
}
