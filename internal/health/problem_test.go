// SPDX-License-Identifier: Apache-2.0

package health

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestFinding_FillsEachPlaceholderOnce(t *testing.T) {
	p := &Problem{Check: "{setting}", Text: "{path} in {setting} since {time}", Next: "replace {path}"}
	got := p.Finding("cert-file", "{time}\xff", time.Unix(0, 0).UTC())
	if got.Check != "cert-file" || got.What != "{time}? in cert-file since 1970-01-01T00:00:00Z" ||
		got.Advice != "replace {time}?" {
		t.Errorf("got %v", got)
	}
}

func TestTable_HasUniqueCodesAndAnAlertForEachFault(t *testing.T) {
	seen := map[string]bool{}
	for _, p := range Table() {
		if seen[p.Code] || p.Fault && len(p.Alerts) == 0 {
			t.Errorf("%s is not unique, or is a fault without an alert", p.Code)
		}
		seen[p.Code] = true
	}
}

func TestTable_AgreesWithTheAlertRules(t *testing.T) {
	text, err := os.ReadFile("../../packaging/prometheus/cleat.rules.yml")
	if err != nil {
		t.Fatal(err)
	}
	selector := regexp.MustCompile(`cleat_(?:limit_)?findings\{.*code=~?"(.*?)"`)
	rules := map[string]string{}
	for _, rule := range strings.Split(string(text), "- alert: ")[1:] {
		name, body, _ := strings.Cut(rule, "\n")
		rules[name] = body
	}
	for _, p := range Table() {
		for _, name := range p.Alerts {
			if rules[name] == "" {
				t.Errorf("%s has the unknown alert %s", p.Code, name)
			}
		}
		for name, body := range rules {
			codes := selector.FindStringSubmatch(body)
			if codes == nil {
				continue
			}
			selects := regexp.MustCompile("^(" + codes[1] + ")$").MatchString(p.Code)
			if lists := slices.Contains(p.Alerts, name); selects != lists {
				t.Errorf("%s selects %s: %v, but its row lists that alert: %v", name, p.Code, selects, lists)
			}
		}
	}
}

// The compiler cannot check the number of values, and too few would panic.
func TestTable_IsUsedWithOneValueForEachPlaceholder(t *testing.T) {
	variables, calls := map[string]*Problem{}, map[string][]int{}
	for _, file := range slices.Concat(source(t, "."), source(t, "../../daemon"), source(t, "../../pki")) {
		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.ValueSpec:
				if p := declaredProblem(node); p != nil {
					variables[node.Names[0].Name] = p
				}
			case *ast.CallExpr:
				function := types.ExprString(node.Fun)
				if name, is := strings.CutSuffix(strings.TrimPrefix(function, "health."), ".Finding"); is {
					calls[name] = append(calls[name], len(node.Args))
				} else if function == "j.add" {
					name := types.ExprString(node.Args[0])
					calls[name] = append(calls[name], len(node.Args)-1)
				}
			}
		}
	}
	if len(variables) != len(table) {
		t.Errorf("found the variables of %d problems, want %d", len(variables), len(table))
	}
	for name, p := range variables {
		want := len(p.placeholders())
		if slices.ContainsFunc(calls[name], func(got int) bool { return got != want }) {
			t.Errorf("%s has %d placeholders, but its calls pass %v values", name, want, calls[name])
		}
	}
}

// declaredProblem returns the row that a variable declaration adds to the table, or nil.
func declaredProblem(spec *ast.ValueSpec) *Problem {
	for _, value := range spec.Values {
		for _, p := range table {
			if strings.HasPrefix(types.ExprString(value), p.Severity()+"("+strconv.Quote(p.Code)) {
				return p
			}
		}
	}
	return nil
}

// source parses the packages below dir, without their tests.
func source(t *testing.T, dir string) (files []*ast.File) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		files = append(files, file)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}
