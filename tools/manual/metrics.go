// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Metrics are read from the source, because a scrape shows only those that have a
// sample. A declaration has the full name and the help as string literals, in one of
// two forms:
//
//	NewCounterVec(prometheus.CounterOpts{Name: "cleat_…", Help: "…"}, []string{"label"})
//	counter("cleat_…", "…", "label")
//
// The name of the function gives the type; it is a gauge unless the name contains
// "counter" or "histogram".

type metric struct {
	name, kind, help string
	labels           []string
}

var (
	metricName = regexp.MustCompile(`^(cleat|etcd|grpc_server|os)_\w+$`)
	// withoutMetrics are the directories that are not part of cleatd.
	withoutMetrics = []string{"ctl", "dist", "docs", "packaging", "run", "test", "tools"}
)

// findMetrics returns the metrics of members and agents, sorted by name.
func findMetrics(checkout fs.FS) (metrics []metric, err error) {
	err = fs.WalkDir(checkout, ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != "." && (d.Name()[0] == '.' || slices.Contains(withoutMetrics, path)) {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := fs.ReadFile(checkout, path)
		if err != nil {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			if call, ok := node.(*ast.CallExpr); ok {
				if m := declaredMetric(file, call); metricName.MatchString(m.name) && m.help != "" {
					metrics = append(metrics, m)
				}
			}
		}
		return nil
	})
	slices.SortStableFunc(metrics, func(a, b metric) int { return strings.Compare(a.name, b.name) })
	return slices.CompactFunc(metrics, func(a, b metric) bool { return a.name == b.name }), err
}

func declaredMetric(file *ast.File, call *ast.CallExpr) metric {
	m := metric{kind: "gauge"}
	for _, kind := range []string{"counter", "histogram"} {
		if strings.Contains(strings.ToLower(types.ExprString(call.Fun)), kind) {
			m.kind = kind
		}
	}
	for _, arg := range call.Args {
		options, _ := arg.(*ast.CompositeLit)
		switch {
		case m.help != "":
			m.labels = append(m.labels, stringsOf(file, arg)...)
		case m.name != "":
			m.help = stringOf(arg)
		case options != nil:
			m.name, m.help = stringOf(field(options, "Name")), stringOf(field(options, "Help"))
			m.labels = stringsOf(file, field(options, "ConstLabels"))
		default:
			m.name = stringOf(arg)
		}
	}
	slices.Sort(m.labels)
	return m
}

func field(literal *ast.CompositeLit, name string) ast.Expr {
	for _, element := range literal.Elts {
		if pair, ok := element.(*ast.KeyValueExpr); ok && types.ExprString(pair.Key) == name {
			return pair.Value
		}
	}
	return nil
}

// stringOf returns the value of a string literal, and "" for any other expression.
func stringOf(e ast.Expr) string {
	if literal, ok := e.(*ast.BasicLit); ok {
		value, _ := strconv.Unquote(literal.Value) // a number is no string
		return value
	}
	return ""
}

// stringsOf returns the strings in a literal, in an append, or in the slice literal
// that initializes a local variable. Of a map it returns the keys.
func stringsOf(file *ast.File, e ast.Expr) (found []string) {
	var parts []ast.Expr
	switch e := e.(type) {
	case *ast.BasicLit:
		if value := stringOf(e); value != "" {
			return []string{value}
		}
	case *ast.CompositeLit:
		parts = e.Elts
	case *ast.KeyValueExpr:
		parts = []ast.Expr{e.Key}
	case *ast.CallExpr:
		if types.ExprString(e.Fun) == "append" {
			parts = e.Args
		}
	case *ast.Ident:
		for node := range ast.Preorder(file) {
			if a, ok := node.(*ast.AssignStmt); ok && types.ExprString(a.Lhs[0]) == e.Name && strings.HasPrefix(types.ExprString(a.Rhs[0]), "[]string{") {
				parts = a.Rhs[:1]
			}
		}
	}
	for _, part := range parts {
		found = append(found, stringsOf(file, part)...)
	}
	return found
}

func metricsReference(metrics []metric) *markdown {
	const members, agents, etcd = "Members", "Agents", "Members, with etcd's names"
	rows := map[string][][]string{}
	for _, each := range metrics {
		section := etcd
		switch {
		case strings.HasPrefix(each.name, "cleat_agent_"):
			section = agents
		case strings.HasPrefix(each.name, "cleat_"):
			section = members
		}
		kind := each.kind
		if len(each.labels) > 0 {
			kind += fmt.Sprintf(" by `%s`", strings.Join(each.labels, "`, `"))
		}
		rows[section] = append(rows[section], []string{code(each.name), kind, escape(each.help)})
	}
	m := newMarkdown("Metrics")
	m.block("[Monitoring](../operate/monitoring.md) shows how to scrape them. A metric with labels appears with its first sample. " +
		"The standard `go_*` and `process_*` metrics of Prometheus' Go client are exported too. " +
		"[Differences from etcd](etcd-differences.md#metrics) lists the metrics of etcd that cleat lacks.")
	for _, section := range []string{members, etcd, agents} {
		m.heading(2, section)
		m.table([]string{"Metric", "Type", "Description"}, rows[section])
	}
	return m
}
