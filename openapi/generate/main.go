// Command generate writes the documents of package openapi, for make openapi. It takes the Swagger 2.0 document that
// swag made of the comments in package server, and a directory:
//
//	go run ./openapi/generate swagger.json openapi
package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/getkin/kin-openapi/openapi2"
	"github.com/getkin/kin-openapi/openapi2conv"
	"github.com/getkin/kin-openapi/openapi3"
)

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: generate SWAGGER.JSON DIRECTORY")
		os.Exit(2)
	}
	if err := generate(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, "generate:", err)
		os.Exit(1)
	}
}

func generate(swagger, dir string) error {
	text, err := os.ReadFile(swagger)
	if err != nil {
		return err
	}
	var old openapi2.T
	if err := json.Unmarshal([]byte(rename(string(text))), &old); err != nil {
		return err
	}
	// The answer has one of two shapes, which Swagger 2.0 cannot say.
	old.Paths["/v1/history"].Get.Responses.Value("200").Schema.Value.Properties = nil
	joinCommentLines(&old)
	addDefaultErrors(&old)
	if err := writeSwagger(dir, &old); err != nil {
		return err
	}
	doc, err := openapi2conv.ToV3(&old)
	if err != nil {
		return err
	}
	markDeprecated(doc)
	for _, name := range []string{"problem", "refusedMessage"} { // the rest depends on the kind
		schema := doc.Components.Schemas[name].Value
		schema.Required = slices.DeleteFunc(schema.Required, func(field string) bool {
			return !slices.Contains([]string{"type", "title", "status", "kind"}, field)
		})
	}
	if err := write(dir, "channel.schema.json", channel(doc)); err != nil {
		return err
	}
	complete(doc)
	correctSchemas(doc)
	addExamples(doc)
	if err := validate(doc); err != nil {
		return err
	}
	return write(dir, "openapi.json", doc)
}

// names are those of types as swag writes them: package.type, and package.generic-package_type.
var names = regexp.MustCompile(`\b(server|policies)\.(list-(?:server|policies)_)?(\w+)`)

// rename gives types the names that clients of the API would give them: acquireRequest, listOfSemaphore, policy.
func rename(text string) string {
	return names.ReplaceAllStringFunc(text, func(name string) string {
		parts := names.FindStringSubmatch(name)
		if parts[2] != "" {
			return "listOf" + strings.ToUpper(parts[3][:1]) + parts[3][1:]
		}
		return strings.ToLower(parts[3][:1]) + parts[3][1:]
	})
}

// joinCommentLines makes one line of each field's description, wherever its comment is wrapped.
func joinCommentLines(doc *openapi2.T) {
	for _, definition := range doc.Definitions {
		for _, field := range definition.Value.Properties {
			if field.Value != nil {
				field.Value.Description = strings.ReplaceAll(field.Value.Description, "\n", " ")
			}
		}
	}
	for _, item := range doc.Paths {
		for _, op := range item.Operations() {
			for _, parameter := range op.Parameters {
				parameter.Description = strings.ReplaceAll(parameter.Description, "\n", " ")
			}
		}
	}
}

// addDefaultErrors says of every route that it can fail in the ways that its comment does not list.
func addDefaultErrors(doc *openapi2.T) {
	for _, item := range doc.Paths {
		for _, op := range item.Operations() {
			op.Responses.Set("default", &openapi2.Response{
				Description: "Any other error. Its `kind` says which.",
				Schema:      &openapi2.SchemaRef{Ref: "#/definitions/problem"},
			})
		}
	}
}

// channel takes the messages of the lease channel out of the document and makes a JSON Schema of them. The upgrade's
// response has them: an object of the client's messages by their type, and one of the server's.
func channel(doc *openapi3.T) any {
	upgrade := doc.Paths.Find("/v1/ws").Get.Responses.Value("101").Value
	sides := upgrade.Content["application/json"].Schema.Value.Properties
	upgrade.Content = nil
	type schema = map[string]any
	defs := schema{}
	all := []any{}
	for _, side := range []string{"client", "server"} {
		messages := []any{}
		for _, kind := range slices.Sorted(maps.Keys(sides[side].Value.Properties)) {
			message := sides[side].Value.Properties[kind]
			name := side + "." + kind
			defs[name] = schema{"allOf": []any{
				schema{"$ref": "#/$defs/" + filepath.Base(message.Ref)},
				schema{"properties": schema{"type": schema{"const": kind}}},
			}}
			messages = append(messages, schema{"$ref": "#/$defs/" + name})
		}
		defs[side] = schema{"oneOf": messages}
		all = append(all, schema{"$ref": "#/$defs/" + side})
	}
	for name, s := range doc.Components.Schemas {
		defs[name] = s
		if strings.HasSuffix(name, "Message") || name == "head" {
			delete(doc.Components.Schemas, name)
		}
	}
	text, _ := json.Marshal(schema{ // of maps and schemas that came from JSON: it cannot fail
		"$schema": "https://json-schema.org/draft/2020-12/schema",
		"title":   "The messages of permitd's lease channel",
		"oneOf":   all,
		"$defs":   defs,
	})
	return json.RawMessage(strings.ReplaceAll(string(text), "#/components/schemas/", "#/$defs/"))
}

// complete says what Swagger 2.0 cannot.
func complete(doc *openapi3.T) {
	doc.Servers = openapi3.Servers{{URL: ".", Description: "where this document is from"}}
	doc.Components.SecuritySchemes["Bearer"].Value = openapi3.NewSecurityScheme().WithType("http").WithScheme("bearer")
	history := doc.Paths.Find("/v1/history").Get.Responses.Value("200").Value
	history.Content["application/json"].Schema.Value.OneOf = openapi3.SchemaRefs{
		{Ref: "#/components/schemas/historyColumns"}, {Ref: "#/components/schemas/listOfRecentUse"},
	}
	for path, item := range doc.Paths.Map() {
		for _, op := range item.Operations() {
			if op.OperationID == "" { // several paths share a comment
				fixedParts := regexp.MustCompile(`v1|\{\w+\}`).ReplaceAllString(path, "")
				op.OperationID = strings.Join(regexp.MustCompile(`[a-z]+`).FindAllString(fixedParts, -1), "-")
			}
			op.Parameters = slices.DeleteFunc(op.Parameters, func(p *openapi3.ParameterRef) bool {
				return p.Value.In == "path" && !strings.Contains(path, "{"+p.Value.Name+"}")
			})
			if op.RequestBody != nil {
				completeBody(op)
			}
			for code, response := range op.Responses.Map() {
				completeResponse(code, response.Value)
			}
		}
	}
}

// completeBody says that a form is as good as JSON.
func completeBody(op *openapi3.Operation) {
	body := op.RequestBody.Value
	if module := body.Content["application/wasm"]; module != nil {
		module.Schema = openapi3.NewSchemaRef("", openapi3.NewStringSchema().WithFormat("binary"))
		return
	}
	schema := body.Content.Get("application/json")
	body.Extensions = nil
	body.Content = openapi3.Content{"application/json": schema, "application/x-www-form-urlencoded": schema}
}

// completeResponse gives problems their type, and text/plain its shape.
func completeResponse(code string, response *openapi3.Response) {
	text := openapi3.NewMediaType().WithSchema(openapi3.NewStringSchema())
	if code >= "400" { // and default
		problem := openapi3.NewMediaType().WithSchemaRef(openapi3.NewSchemaRef("#/components/schemas/problem", nil))
		response.Content = openapi3.Content{"text/plain": text, "application/problem+json": problem}
		return
	}
	for name := range response.Content {
		if strings.HasPrefix(name, "text/") || name == "application/x-ndjson" {
			response.Content[name] = text
		}
	}
}

// validate reads the document as others will.
func validate(doc *openapi3.T) error {
	text, err := json.Marshal(doc)
	if err != nil {
		return err
	}
	loader := openapi3.NewLoader()
	read, err := loader.LoadFromData(text)
	if err != nil {
		return err
	}
	return read.Validate(loader.Context)
}

// write writes a document, indented and its members in order, so that a change of it can be read.
func write(dir, name string, v any) error {
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	var sorted any
	if err := json.Unmarshal(raw, &sorted); err != nil {
		return err
	}
	text, err := json.MarshalIndent(sorted, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, name), append(text, '\n'), 0o644)
}
