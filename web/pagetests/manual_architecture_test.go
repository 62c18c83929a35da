package pagetests

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestEverythingThatTheDesignDocumentsNameExists(t *testing.T) {
	t.Parallel()
	names := declaredNames(t, "../../engine", "../../policies", "../../server")
	for _, document := range []string{"ARCHITECTURE.md", "engine/SAFETY.md", "engine/LIVENESS.md"} {
		checkQuotedCode(t, document, names)
	}
}

// checkQuotedCode checks that each piece of code in a document is a target of make, a command, a path from the root, or
// one of the Go names.
func checkQuotedCode(t *testing.T, document string, names map[string]bool) {
	t.Helper()
	page := string(readPage(t, "../../"+document))
	makefile := string(readPage(t, "../../Makefile"))
	commands := string(readPage(t, "../docs/commands.md"))

	quotes := regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(page, -1)
	if len(quotes) == 0 {
		t.Fatalf("got no code in %s, want files and names", document)
	}
	for _, quote := range quotes {
		code := quote[1]
		var exists bool
		switch program, argument, _ := strings.Cut(code, " "); {
		case program == "make":
			exists = strings.Contains(makefile, "\n"+argument+":")
		case program == "permitd":
			exists = regexp.MustCompile("`(permitd )?" + regexp.QuoteMeta(argument) + "[ `]").MatchString(commands)
		case strings.Contains(code, "/") || strings.HasSuffix(code, ".go"):
			_, err := os.Stat(filepath.Join("../..", code))
			exists = err == nil
		default:
			exists = names[code]
		}
		if !exists {
			t.Errorf("%s names %q, which does not exist", document, code)
		}
	}
}

// declaredNames returns the functions, constants, types, methods and fields of the Go files below some folders, in the
// forms Name, package.Name and Type.member.
func declaredNames(t *testing.T, folders ...string) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	addFile := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			for _, name := range namesDeclaredBy(node, file.Name.Name) {
				names[name] = true
			}
		}
		return nil
	}
	for _, folder := range folders {
		if err := filepath.WalkDir(folder, addFile); err != nil {
			t.Fatal(err)
		}
	}
	return names
}

// namesDeclaredBy returns the names of a function, of a method, of constants, or of a type and its members. Other nodes
// have none.
func namesDeclaredBy(node ast.Node, packageName string) []string {
	switch node := node.(type) {
	case *ast.FuncDecl:
		if node.Recv == nil {
			return []string{node.Name.Name, packageName + "." + node.Name.Name}
		}
		for part := range ast.Preorder(node.Recv.List[0].Type) {
			if receiver, ok := part.(*ast.Ident); ok {
				return []string{receiver.Name + "." + node.Name.Name}
			}
		}
	case *ast.GenDecl:
		return constantNames(node, packageName)
	case *ast.TypeSpec:
		names := []string{node.Name.Name, packageName + "." + node.Name.Name}
		var members []*ast.Field
		switch declared := node.Type.(type) {
		case *ast.StructType:
			members = declared.Fields.List
		case *ast.InterfaceType:
			members = declared.Methods.List
		}
		for _, member := range members {
			for _, name := range member.Names {
				names = append(names, node.Name.Name+"."+name.Name)
			}
		}
		return names
	}
	return nil
}

// constantNames returns the constants of a declaration, in the form package.Name.
func constantNames(declaration *ast.GenDecl, packageName string) (names []string) {
	if declaration.Tok != token.CONST {
		return nil
	}
	for _, spec := range declaration.Specs {
		for _, name := range spec.(*ast.ValueSpec).Names {
			names = append(names, packageName+"."+name.Name)
		}
	}
	return names
}
