package main

import (
	"slices"
	"strings"

	"github.com/getkin/kin-openapi/openapi2"
	"github.com/getkin/kin-openapi/openapi3"
)

// markDeprecated marks the fields whose comment starts with "Deprecated.". Swagger 2.0 cannot say this of a field.
func markDeprecated(doc *openapi3.T) {
	for _, schema := range doc.Components.Schemas {
		for _, field := range schema.Value.Properties {
			if field.Ref == "" && strings.HasPrefix(field.Value.Description, "Deprecated.") {
				field.Value.Deprecated = true
			}
		}
	}
}

// writeSwagger writes swagger.json. Routes that share a comment lose the path parameters that they do not have.
func writeSwagger(dir string, doc *openapi2.T) error {
	for path, item := range doc.Paths {
		for _, op := range item.Operations() {
			op.Parameters = slices.DeleteFunc(op.Parameters, func(p *openapi2.Parameter) bool {
				return p.In == "path" && !strings.Contains(path, "{"+p.Name+"}")
			})
		}
	}
	return write(dir, "swagger.json", doc)
}
