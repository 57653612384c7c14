// SPDX-License-Identifier: Apache-2.0

// Package schema merges many mutants into one program, a mutant schema. It is built
// once, and the environment of a run selects the mutant. Up to the bug, a run with a
// mutant is then the same as the run without it.
package schema

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// selector is the package that tells which mutant is on. It exists only in the overlay.
const selector = `package mutant

import (
	"os"
	"strconv"
)

var Number, _ = strconv.Atoi(os.Getenv("MUTANT"))
`

// Env returns the variable that selects a mutant; 0 selects none. It is always as long, so
// that it moves nothing in the heap.
func Env(number int) string { return fmt.Sprintf("MUTANT=%04d", number) }

// Schema collects mutants. The zero value is ready for use.
type Schema struct {
	mutants int
	files   map[string]*file // by path
}

// Add takes the content of a mutant's files by their paths, and returns its number. That
// is 0 if the mutant changes more than the bodies of functions, and so needs its own build.
func (s *Schema) Add(changed map[string]string) (number int, err error) {
	if s.files == nil {
		s.files = map[string]*file{}
	}
	mutated := map[*file]*file{}
	for path, text := range changed {
		if s.files[path] == nil {
			original, err := os.ReadFile(path)
			if err != nil {
				return 0, err
			}
			s.files[path], err = parse(path, string(original))
			if err != nil {
				return 0, err
			}
		}
		f, err := parse(path, text)
		if err != nil || !s.files[path].canHold(f) {
			return 0, err
		}
		mutated[s.files[path]] = f
	}
	s.mutants++
	for original, f := range mutated {
		original.merge(f, s.mutants)
	}
	return s.mutants, nil
}

// Files returns the content of the changed and added files by their paths. The module has
// a root directory and an import path.
func (s *Schema) Files(root, module string) map[string]string {
	files := map[string]string{filepath.Join(root, "internal", "mutant", "mutant.go"): selector}
	for path, f := range s.files {
		if len(f.branches) > 0 {
			files[path] = f.render(module + "/internal/mutant")
		}
	}
	return files
}

// file is a parsed source file.
type file struct {
	text         string
	importsAt    int                      // the offset after the package clause
	imports      map[string]bool          // as they are written
	functions    map[string]*ast.FuncDecl // by receiver, name and signature
	declarations []string                 // of constants, variables and types

	addedImports []string
	branches     map[int]string // the text to insert at the start of a function, by offset
}

func parse(path, text string) (*file, error) {
	tree, err := parser.ParseFile(token.NewFileSet(), path, text, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	f := &file{text: text, importsAt: offset(tree.Name.End()), imports: map[string]bool{}, functions: map[string]*ast.FuncDecl{}, branches: map[int]string{}}
	for _, spec := range tree.Imports {
		f.imports[f.source(spec)] = true
	}
	for _, d := range tree.Decls {
		switch d := d.(type) {
		case *ast.FuncDecl:
			f.functions[f.source(d.Type)] = d
		case *ast.GenDecl:
			if d.Tok != token.IMPORT {
				f.declarations = append(f.declarations, f.source(d))
			}
		}
	}
	return f, nil
}

// offset converts a position in the first file of a set.
func offset(p token.Pos) int { return int(p) - 1 }

func (f *file) source(n ast.Node) string { return f.text[offset(n.Pos()):offset(n.End())] }

// canHold reports whether a mutated file declares nothing new, and lacks no method that an
// interface may ask for.
func (f *file) canHold(mutated *file) bool {
	for signature := range mutated.functions {
		if f.functions[signature] == nil {
			return false
		}
	}
	for signature, d := range f.functions {
		if mutated.functions[signature] == nil && d.Name.IsExported() {
			return false
		}
	}
	return !slices.ContainsFunc(mutated.declarations, func(d string) bool { return !slices.Contains(f.declarations, d) })
}

func (f *file) merge(mutated *file, number int) {
	for spec := range mutated.imports {
		if !f.imports[spec] {
			f.imports[spec], f.addedImports = true, append(f.addedImports, spec)
		}
	}
	for signature, d := range mutated.functions {
		if body := f.functions[signature].Body; f.source(body) != mutated.source(d.Body) {
			f.branches[offset(body.Lbrace)+1] += fmt.Sprintf("if mutant.Number == %d { %s };", number, mutated.call(d))
		}
	}
}

// call returns statements that run a function's body and return. The body is that of a
// literal with the same signature, so that its labels and names keep their scopes.
func (f *file) call(d *ast.FuncDecl) string {
	var parameters, arguments []string
	for _, field := range d.Type.Params.List {
		for _, name := range field.Names {
			if name.Name == "_" {
				continue
			}
			argument := name.Name
			if _, variadic := field.Type.(*ast.Ellipsis); variadic {
				argument += "..."
			}
			parameters, arguments = append(parameters, name.Name+" "+f.source(field.Type)), append(arguments, argument)
		}
	}
	format, results := "func(%s) %s %s(%s); return", ""
	if d.Type.Results != nil {
		format, results = "return func(%s) %s %s(%s)", f.source(d.Type.Results)
	}
	return fmt.Sprintf(format, strings.Join(parameters, ", "), results, f.source(d.Body), strings.Join(arguments, ", "))
}

// render returns the file with the branches of its mutants. Line directives keep the
// numbers of the original lines in stack traces.
func (f *file) render(selectorPath string) string {
	var text strings.Builder
	imports := append(slices.Sorted(slices.Values(f.addedImports)), `"`+selectorPath+`"`)
	fmt.Fprintf(&text, "%s; import (%s)", f.text[:f.importsAt], strings.Join(imports, "; "))
	from := f.importsAt
	for _, at := range slices.Sorted(maps.Keys(f.branches)) {
		fmt.Fprintf(&text, "%s%s/*line :%d:1*/", f.text[from:at], f.branches[at], 1+strings.Count(f.text[:at], "\n"))
		from = at
	}
	return text.String() + f.text[from:]
}
