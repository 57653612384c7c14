// SPDX-License-Identifier: Apache-2.0

package released

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
)

const clientPath = "github.com/cleatd/cleat/client"

// imports are what the signatures of package client name.
var imports = []string{
	"context", "crypto/tls", "crypto/x509", "time", "google.golang.org/grpc/credentials", clientPath,
}

// Items are Go expressions with their types. A program that uses all of them must
// compile, so a type may get another name if an alias keeps the old one.
func TestClient_CompilesWithReleasedPrograms(t *testing.T) {
	from, client := compiled(t, clientPath)
	present := exported(client[0])
	if *add {
		released, _ := readList("testdata/client.txt") // none at first
		if err := os.WriteFile("testdata/client.txt", []byte(released.with(present).String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	released, err := readList("testdata/client.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, problem := range compile(t, token.NewFileSet(), from, released) {
		t.Errorf("a program written for a released version no longer compiles: %s", problem)
	}
}

// exported are the names that a program can use.
func exported(client *types.Package) list {
	items := list{}
	add := func(item string, t types.Type) { items[item] = types.TypeString(t, (*types.Package).Name) }
	for _, name := range client.Scope().Names() {
		object := client.Scope().Lookup(name)
		if !object.Exported() {
			continue
		}
		named, isType := object.(*types.TypeName)
		if !isType {
			add("client."+name, object.Type())
			continue
		}
		items["client."+name] = "type"
		if fields, is := named.Type().Underlying().(*types.Struct); is {
			for field := range fields.Fields() {
				if field.Exported() {
					add("client."+name+"{}."+field.Name(), field.Type())
				}
			}
		}
		methods := types.NewMethodSet(types.NewPointer(named.Type()))
		for method := range methods.Methods() {
			if method.Obj().Exported() {
				add("client."+name+"{}."+method.Obj().Name(), method.Type())
			}
		}
	}
	return items
}

// compile checks a program that uses each item as having its released type.
func compile(t *testing.T, fset *token.FileSet, from types.Importer, items list) (problems []string) {
	t.Helper()
	program := "package user; import (" // one line, so that line n+1 has item n
	for _, path := range imports {
		program += fmt.Sprintf("%q;", path)
	}
	program += ")\n"
	names := slices.Sorted(maps.Keys(items))
	for _, item := range names {
		value := item
		if typeName, member, is := strings.Cut(item, "{}."); is {
			value = "new(" + typeName + ")." + member
		}
		if items[item] == "type" {
			program += "type _ = " + item + "\n"
		} else {
			program += "var _ " + items[item] + " = " + value + "\n"
		}
	}
	file, err := parser.ParseFile(fset, "user.go", program, 0)
	if err != nil {
		t.Fatal(err)
	}
	config := types.Config{Importer: from, Error: func(err error) {
		found := err.(types.Error)
		if line := found.Fset.Position(found.Pos).Line; line > 1 { // the first has imports that may be unused
			item := names[line-2]
			problems = append(problems, fmt.Sprintf("%s = %s: %s", item, items[item], found.Msg))
		}
	}}
	_, _ = config.Check("user", fset, []*ast.File{file}, nil) // each error was seen above
	return problems
}
