// SPDX-License-Identifier: Apache-2.0

package cleat

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// sourceFile is a Go file of this module.
type sourceFile struct {
	*ast.File
	path string
	set  *token.FileSet
}

func (f sourceFile) dir() string { return filepath.Dir(f.path) }

func (f sourceFile) isTest() bool { return strings.HasSuffix(f.path, "_test.go") }

func (f sourceFile) position(n ast.Node) token.Position { return f.set.Position(n.Pos()) }

// sourceFiles parses the Go files of this module. It reads them itself instead of asking
// "go list": the test cache sees files a test opens, but not files its child processes open.
func sourceFiles(t *testing.T) (files []sourceFile) {
	t.Helper()
	set := token.NewFileSet()
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && path != "." && (strings.HasPrefix(d.Name(), ".") || hasModule(path)) {
			return filepath.SkipDir // .build has the source of other programs
		}
		if filepath.Ext(path) != ".go" {
			return nil
		}
		f, err := parser.ParseFile(set, path, nil, parser.ParseComments|parser.SkipObjectResolution)
		files = append(files, sourceFile{f, path, set})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// hasModule reports whether a directory is a module of its own.
func hasModule(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "go.mod"))
	return err == nil
}

func TestInitializers_OnlyDeclareOrAssignErr(t *testing.T) {
	for _, f := range sourceFiles(t) {
		if ast.IsGenerated(f.File) {
			continue
		}
		for n := range ast.Preorder(f.File) {
			var initializer ast.Stmt
			switch n := n.(type) {
			case *ast.IfStmt:
				initializer = n.Init
			case *ast.SwitchStmt:
				initializer = n.Init
			}
			if initializer != nil && !declaresOrAssignsErr(initializer) {
				t.Errorf("%v: give this statement a line of its own", f.position(initializer))
			}
		}
	}
}

func declaresOrAssignsErr(s ast.Stmt) bool {
	assignment, ok := s.(*ast.AssignStmt)
	if !ok {
		return false
	}
	if assignment.Tok == token.DEFINE {
		return true
	}
	for _, target := range assignment.Lhs {
		name, ok := target.(*ast.Ident)
		if !ok || name.Name != "err" && name.Name != "_" {
			return false
		}
	}
	return true
}
