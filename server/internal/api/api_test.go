package api

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// Clients can read and set every exported field of a JSON type. So a field without a tag is probably one that should
// have stayed private.
func TestEveryExportedFieldHasAJSONTag(t *testing.T) {
	t.Parallel()
	paths, err := filepath.Glob("*.go")
	testenv.NoError(t, err)
	checked := 0
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		testenv.NoError(t, err)
		ast.Inspect(file, func(node ast.Node) bool {
			if spec, ok := node.(*ast.TypeSpec); ok && spec.Name.Name == "PresenterConfig" {
				return false
			}
			structure, ok := node.(*ast.StructType)
			if !ok {
				return true
			}
			for _, field := range structure.Fields.List {
				if !slices.ContainsFunc(field.Names, (*ast.Ident).IsExported) {
					continue
				}
				checked++
				if field.Tag == nil || !strings.HasPrefix(field.Tag.Value, "`json:") {
					t.Errorf("%s: the field %s has no json tag, want a tag or a private name", path, field.Names[0])
				}
			}
			return true
		})
	}
	if checked < 200 {
		t.Errorf("got %d fields, want at least 200", checked)
	}
}
