package main

import (
	"fmt"
	"maps"
	"math"
	"path"
	"slices"
	"strings"

	"github.com/getkin/kin-openapi/openapi3"
)

// This file corrects what swag derives from Go types, so that a client which is generated from the document works.

const schemaPrefix = "#/components/schemas/"

func correctSchemas(doc *openapi3.T) {
	schemas := doc.Components.Schemas
	schemas["problem"].Value.WithProperty("type", &openapi3.Schema{
		Type:        &openapi3.Types{"string"},
		Description: "A URI reference that names the kind of error.",
	})
	splitDefinition(doc)
	// Routes such as /v1/acquire take several semaphores. They share a Go type with the routes for one semaphore, but
	// need their own schema, in which permits is a required map.
	for _, route := range []string{"acquire", "hold", "consume"} {
		several := copyOf(schemas[route+"Request"].Value)
		count := openapi3.NewIntegerSchema().WithMin(1).WithMax(10_000)
		permits := openapi3.NewObjectSchema().WithAdditionalProperties(count)
		permits.Description = "How many permits to take of each semaphore, by its name. You can name up to 16 semaphores."
		several = several.WithProperty("permits", permits).WithRequired([]string{"permits"})
		schemas[route+"SeveralRequest"] = several.NewRef()
		ref := openapi3.NewSchemaRef(schemaPrefix+route+"SeveralRequest", nil)
		doc.Paths.Find("/v1/" + route).Post.RequestBody.Value.WithJSONSchemaRef(ref)
	}
	for name, schema := range schemas {
		widenIntegers(schema)
		if strings.HasSuffix(name, "Request") {
			describeDefaults(schema.Value)
		} else {
			// Later releases add fields to responses, and generated clients refuse unknown fields by default.
			schema.Value.WithAnyAdditionalProperties()
		}
	}
}

func copyOf(s *openapi3.Schema) *openapi3.Schema {
	c := *s
	c.Properties = maps.Clone(s.Properties)
	c.Required = slices.Clone(s.Required)
	return &c
}

// widenIntegers declares 64 bits where a value may need them: generators take 32 by default.
func widenIntegers(ref *openapi3.SchemaRef) {
	if ref == nil || ref.Ref != "" {
		return
	}
	s := ref.Value
	if s.Type.Is("integer") && (s.Max == nil || *s.Max > math.MaxInt32) {
		s.Format = "int64"
	}
	for _, property := range s.Properties {
		widenIntegers(property)
	}
	widenIntegers(s.Items)
	widenIntegers(s.AdditionalProperties.Schema)
}

// splitDefinition splits the schema of a semaphore's definition in two. Responses keep "definition". Requests get
// "definitionRequest", in which every field may be left out or null.
func splitDefinition(doc *openapi3.T) {
	schemas := doc.Components.Schemas
	answer := schemas["definition"].Value
	request := copyOf(answer)
	request.Required = nil
	answer.Required = append([]string{"limit"}, answer.Required...)
	describeDefaults(request)
	for _, field := range request.Properties {
		field.Value.Nullable = true
	}
	describeDefaults(schemas["binding"].Value)
	describeDefaults(schemas["budget"].Value)
	schemas["definitionRequest"] = request.NewRef()
	for _, item := range doc.Paths.Map() {
		for _, op := range item.Operations() {
			if op.RequestBody == nil {
				continue
			}
			for _, body := range op.RequestBody.Value.Content {
				if path.Base(body.Schema.Ref) == "definition" {
					body.Schema = openapi3.NewSchemaRef(schemaPrefix+"definitionRequest", nil)
				}
			}
		}
	}
}

// describeDefaults moves the fields' defaults into their descriptions. A generated client would send a declared default
// for each field that its user has not set, so a PATCH would reset those fields, and an older server would refuse a new
// field.
func describeDefaults(s *openapi3.Schema) {
	for name, ref := range s.Properties {
		field := copyOf(ref.Value)
		if field.Default != nil {
			field.Description = fmt.Sprintf("%s Default: `%v`.", field.Description, field.Default)
			field.Default = nil
		}
		s.Properties[name] = field.NewRef()
	}
}
