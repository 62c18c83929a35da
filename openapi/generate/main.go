// Command generate writes the documents of package openapi, for `make openapi`. The tool swag turns the comments of
// package server into Swagger 2.0. This command converts that to OpenAPI 3.0, and adds what Swagger cannot express. Its
// arguments are swag's document and the output directory:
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
	var v2 openapi2.T
	if err := json.Unmarshal([]byte(renameTypes(string(text))), &v2); err != nil {
		return err
	}
	// This response has one of two shapes, which Swagger 2.0 cannot express. completeV3 adds them as a oneOf.
	v2.Paths["/v1/history"].Get.Responses.Value("200").Schema.Value.Properties = nil
	joinCommentLines(&v2)
	addDefaultErrors(&v2)
	doc, err := openapi2conv.ToV3(&v2)
	if err != nil {
		return err
	}
	// Only four fields of an error are always there. The other fields depend on its kind.
	for _, name := range []string{"problem", "refusedMessage"} {
		schema := doc.Components.Schemas[name].Value
		schema.Required = slices.DeleteFunc(schema.Required, func(field string) bool {
			return !slices.Contains([]string{"type", "title", "status", "kind"}, field)
		})
	}
	if err := write(dir, "channel.schema.json", extractChannelSchema(doc)); err != nil {
		return err
	}
	completeV3(doc)
	correctSchemas(doc)
	if err := addExamples(doc); err != nil {
		return err
	}
	if err := validate(doc); err != nil {
		return err
	}
	return write(dir, "openapi.json", doc)
}

// packageName matches the packages whose types are in the API. Package channel has none, and must stay out, or the
// route /channel.schema.json would lose its first word.
const packageName = `(?:server|api|apitype|operator|policies)`

// swagTypeName matches a type as swag names it: api.AcquireRequest, or api.List-policies_Policy for a generic list.
var swagTypeName = regexp.MustCompile(`\b` + packageName + `\.(List-` + packageName + `_)?(\w+)`)

// renameTypes replaces swag's names in text with names that suit clients, such as acquireRequest and listOfPolicy.
func renameTypes(text string) string {
	return swagTypeName.ReplaceAllStringFunc(text, func(name string) string {
		parts := swagTypeName.FindStringSubmatch(name)
		listPrefix, typeName := parts[1], parts[2]
		if typeName == "Grant" { // In Go, a type Lease could not be embedded beside its own field Lease.
			return "lease"
		}
		if listPrefix != "" {
			return "listOf" + strings.ToUpper(typeName[:1]) + typeName[1:]
		}
		return strings.ToLower(typeName[:1]) + typeName[1:]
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

// addDefaultErrors gives every route a default response, for the errors that its comment does not list.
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

// extractChannelSchema removes the messages of the lease channel from doc, and returns them as a JSON Schema. OpenAPI
// cannot describe a WebSocket, so the handler's comment declares them as the body of the response 101. That body has
// the objects "client" and "server", each with a property for every type of message that this side sends.
func extractChannelSchema(doc *openapi3.T) any {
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
		if strings.HasSuffix(name, "Message") || name == "head" { // head is a message with only a type and a ref.
			delete(doc.Components.Schemas, name)
		}
	}
	text, _ := json.Marshal(schema{ // Encoding cannot fail, because the schemas came from JSON.
		"$schema": "https://json-schema.org/draft/2020-12/schema",
		"title":   "The messages of permitd's lease channel",
		"oneOf":   all,
		"$defs":   defs,
	})
	return json.RawMessage(strings.ReplaceAll(string(text), "#/components/schemas/", "#/$defs/"))
}

// completeV3 adds to the converted document what Swagger 2.0 cannot express.
func completeV3(doc *openapi3.T) {
	doc.Servers = openapi3.Servers{{URL: ".", Description: "where this document is from"}}
	doc.Components.SecuritySchemes["Bearer"].Value = openapi3.NewSecurityScheme().WithType("http").WithScheme("bearer")
	history := doc.Paths.Find("/v1/history").Get.Responses.Value("200").Value
	history.Content["application/json"].Schema.Value.OneOf = openapi3.SchemaRefs{
		{Ref: "#/components/schemas/historyColumns"}, {Ref: "#/components/schemas/listOfRecentUse"},
	}
	for path, item := range doc.Paths.Map() {
		for _, op := range item.Operations() {
			// Routes that share a comment have no id, so /v1/semaphores/{name}/acquire gets "semaphores-acquire".
			if op.OperationID == "" {
				fixedParts := regexp.MustCompile(`v1|\{\w+\}`).ReplaceAllString(path, "")
				op.OperationID = strings.Join(regexp.MustCompile(`[a-z]+`).FindAllString(fixedParts, -1), "-")
			}
			op.Parameters = slices.DeleteFunc(op.Parameters, func(p *openapi3.ParameterRef) bool {
				return p.Value.In == "path" && !strings.Contains(path, "{"+p.Value.Name+"}")
			})
			if op.RequestBody != nil {
				completeBody(doc, op)
			}
			for code, response := range op.Responses.Map() {
				completeResponse(code, response.Value)
			}
		}
	}
}

// completeBody declares the body of a policy as a module or the JSON that activates a version, and any other request
// body as either JSON or a form.
func completeBody(doc *openapi3.T, op *openapi3.Operation) {
	body := op.RequestBody.Value
	if module := body.Content["application/wasm"]; module != nil {
		module.Schema = openapi3.NewSchemaRef("", openapi3.NewStringSchema().WithFormat("binary"))
		body.Description = "A WebAssembly module of up to 8 MiB, or JSON that names a stored version."
		version := openapi3.NewStringSchema()
		version.Description = "The version to activate: at least the first 8 digits of its SHA-256."
		activate := openapi3.NewObjectSchema().WithProperty("sha256", version).WithRequired([]string{"sha256"})
		activate.Description = "A request to activate a stored version of a policy."
		doc.Components.Schemas["activateRequest"] = activate.NewRef()
		body.Content["application/json"].Schema = openapi3.NewSchemaRef("#/components/schemas/activateRequest", activate)
		// OpenAPI Generator takes the parameter's type from the first media type, which is this one. The format byte
		// gives string in Go, and bytes or str in Python, where a module needs _content_type="application/wasm". Go
		// programs pass both bodies as a string, so an object or an untyped schema would break them, and the format
		// binary would make Go take a file.
		either := openapi3.NewBytesSchema()
		either.Description = "Either body as it is, without base64. The JSON may be quoted as a JSON string."
		body.Content["*/*"] = openapi3.NewMediaType().WithSchema(either)
		return
	}
	schema := body.Content.Get("application/json")
	body.Extensions = nil
	body.Content = openapi3.Content{"application/json": schema, "application/x-www-form-urlencoded": schema}
}

// completeResponse declares an error as application/problem+json or text, and every textual response as a string.
func completeResponse(code string, response *openapi3.Response) {
	text := openapi3.NewMediaType().WithSchema(openapi3.NewStringSchema())
	if code >= "400" { // As a string, the code "default" sorts after "400" too.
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

// validate encodes doc and loads it again, as a user's tool would, and checks that it is valid OpenAPI.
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

// write writes v to a JSON file, indented and with sorted keys, so that its diffs are readable.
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
