// SPDX-License-Identifier: Apache-2.0

package cleat

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The product decides nothing by the wording of its own errors, because rewording a message would
// then change its behavior. It uses errors.Is within a process, and internal/reason between
// processes.
//
// A message is the result of Error(), Message() or rpctypes.ErrorDesc, a formatted err, a
// watch's cancel reason, an agent's problem, or text made of one: by slicing, by concatenation, by
// packages strings and fmt, or by passing through variables, parameters and results. A decision by wording is a
// comparison, a switch or a search that tests a message against fixed words. So these are none:
//
//   - comparing a message with another one, or with a field that may remember one, as to log a
//     failure only when it changes;
//   - testing a message against text or a pattern that has no words, such as "" or "\n";
//   - editing a message for display, as with strings.TrimPrefix, which yields text and no verdict.
//
// The test reads syntax, not types. It does not follow a message through a struct that another
// function has filled, through a file, or through the output of another program.

// olderPhrases is the only file that may read cleat's own messages.
const olderPhrases = "internal/reason/older.go"

// raftErrors is where raft decodes the errors of other members. It looks for a mark at the end of
// the text, which is a constant of raft's message format and independent of any error's wording.
const raftErrors = "raft/calls.go decodeError"

// foreignTexts are the functions that must read the messages of other software, which has no types
// or codes for these errors.
var foreignTexts = map[string]string{
	"agent/proxy/watch_upstream.go failed":               "etcd identifies its errors by their texts",
	"ctl/internal/failure/failure.go serverHasResponded": "etcd's errors begin with etcdserver",
	"ctl/internal/failure/watch.go IsWatchDenial":        "etcd's protocol has only text for a canceled watch",

	"ctl/internal/failure/failure.go WithoutGRPCCode": "grpc-go puts the code before the message",
	"ctl/internal/failure/failure.go messageSizeHint": "grpc-go's size limits",
	"ctl/internal/failure/failure.go isInvalidUTF8":   "protobuf's check of strings",
	"internal/rpcerror/rpcerror.go Code":              "grpc-go reports a reset stream as Canceled",
	"internal/rpcerror/rpcerror.go TooLarge":          "grpc-go's size limits share their code with quotas",

	"backup/s3/explain.go explain":                     "net/http: the server does not use TLS",
	"ctl/internal/connect/unreachable.go explainTLS":   "crypto/tls does not export its alerts",
	"daemon/internal/outside/trust.go explain":         "crypto/x509 hides an insecure algorithm in a hint",
	"internal/handshake/diagnosis.go protocolMismatch": "crypto/tls: versions, cipher suites and ALPN",
	"internal/handshake/reason.go Reason":              "crypto/tls: no certificate, and an unencrypted alert",
	"peer/conn.go refusedOurCertificate":               "crypto/tls's alert, which grpc-go passes on as text",
	"pki/verify.go RefusalReason":                      "crypto/tls's own checks of a client certificate",

	"ctl/internal/cmdline/flags.go ExplainUsageError": "package flag: an invalid value",
	"daemon/command/usage.go usageError":              "package flag: an unknown flag",
	"daemon/internal/trial/trial.go parseFlags":       "package flag: an unknown flag",
	"ctl/internal/keyfile/yaml.go yamlError":          "yaml has the line and the mistake only in its text",
	"ctl/render/explain.go explainTemplate":           "text/template has the position only in its text",

	"kv/internal/corruption/note.go Record":         "Pebble names a corrupt file only in its text",
	"kv/internal/engine/failure.go nameCorruptBlob": "Pebble has a blob file's number only in its text",
}

func TestProduct_DecidesNothingByWording(t *testing.T) {
	files := slices.DeleteFunc(sourceFiles(t), func(f sourceFile) bool { return !isProduct(f) })
	needed := map[string]bool{}
	for _, d := range decisionsByWording(files) {
		place := d.file.path + " " + d.function
		needed[place] = true
		allowed := d.file.path == olderPhrases || place == raftErrors || foreignTexts[place] != ""
		if !allowed {
			t.Errorf("%v: %s decides by the wording of a message: use errors.Is or package internal/reason",
				d.file.position(d.node), d.function)
		}
	}
	for place := range foreignTexts {
		if !needed[place] {
			t.Errorf("%s reads no message: remove it from foreignTexts", place)
		}
	}
}

func isProduct(f sourceFile) bool {
	isTool := strings.HasPrefix(f.path, "tools/") || strings.HasPrefix(f.path, "packaging/")
	return !f.isTest() && !isForTests(f.path) && !isTool && !ast.IsGenerated(f.File)
}

// wordingSample has a comment on each line that decides by wording.
const wordingSample = `package sample

func direct(err error) {
	_ = strings.Contains(err.Error(), "expired")            // decides
	_ = status.Convert(err).Message() == "expired"          // decides
	_ = strings.HasSuffix(err.Error(), ErrExpired.Error())  // decides
	_ = expired.MatchString("cause: " + err.Error())        // decides
	_, _, found := strings.Cut(fmt.Sprint(err), "expired")  // decides
	switch err.Error() {                                    // decides
	case "expired":
	}
}

func indirect(err error) {
	text := strings.ToLower(err.Error())
	for _, known := range hints {
		_ = strings.Contains(text, known.part) // decides
	}
	_ = isExpired(text[1:])
	_ = messageOf(err) != "expired" // decides
}

func isExpired(text string) bool { return strings.HasPrefix(text, "expired") } // decides

func messageOf(err error) string { return err.Error() }

func harmless(err, earlier error, key string) {
	_ = err.Error() == earlier.Error()
	if logged != err.Error() {
		logged = err.Error()
	}
	_ = err.Error() == ""
	_ = strings.Contains(err.Error(), "\n")
	_ = strings.TrimPrefix(err.Error(), "pki: ")
	before, _, _ := strings.Cut(err.Error(), "rpc error")
	_ = strings.HasPrefix(key, "registry")
	_ = future.Error() != nil
}
`

func TestDecisionsByWording_FindsThoseOfASample(t *testing.T) {
	set := token.NewFileSet()
	parsed, err := parser.ParseFile(set, "sample.go", wordingSample, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	sample := sourceFile{parsed, "sample.go", set}
	var got, want []int
	for _, comment := range parsed.Comments {
		want = append(want, sample.position(comment).Line)
	}
	for _, d := range decisionsByWording([]sourceFile{sample}) {
		got = append(got, sample.position(d.node).Line)
	}
	if !slices.Equal(got, want) {
		t.Errorf("found decisions in lines %v, want %v", got, want)
	}
}

// decision is a place that decides by wording.
type decision struct {
	file     sourceFile
	function string
	node     ast.Node
}

func decisionsByWording(files []sourceFile) (found []decision) {
	functions := functionsOf(files)
	for spreading := true; spreading; {
		spreading = false
		for _, f := range functions {
			grew := f.followMessages()
			spreading = spreading || grew
		}
	}
	for _, f := range functions {
		for n := range ast.Preorder(f.Body) {
			if f.decides(n) {
				found = append(found, decision{f.file, f.Name.Name, n})
			}
		}
	}
	return found
}

// function is a function or method, with what is known of the messages in it.
type function struct {
	*ast.FuncDecl
	file   sourceFile
	byName map[string][]*function // all functions and methods, by "package.name"

	messages       map[string]bool   // the variables, fields and parameters that hold a message
	returnsMessage bool              // its first result is one, whatever its arguments are
	verdictUnused  map[ast.Node]bool // calls such as strings.Cut whose last result is discarded
}

func functionsOf(files []sourceFile) (all []*function) {
	byName := map[string][]*function{}
	for _, file := range files {
		for _, declaration := range file.Decls {
			declared, ok := declaration.(*ast.FuncDecl)
			if !ok || declared.Body == nil {
				continue
			}
			f := &function{
				FuncDecl:      declared,
				file:          file,
				byName:        byName,
				messages:      map[string]bool{},
				verdictUnused: map[ast.Node]bool{},
			}
			name := filepath.Base(file.dir()) + "." + declared.Name.Name
			byName[name] = append(byName[name], f)
			all = append(all, f)
		}
	}
	return all
}

// callees returns the functions that a call may reach: those of the package that it names, or else
// the functions and methods of that name in the caller's package.
func (f *function) callees(call *ast.CallExpr) []*function {
	if imported := f.byName[types.ExprString(call.Fun)]; imported != nil {
		return imported
	}
	if selector, ok := call.Fun.(*ast.SelectorExpr); ok && f.file.imports(types.ExprString(selector.X)) {
		return nil
	}
	return f.byName[filepath.Base(f.file.dir())+"."+lastName(call.Fun)]
}

func (f sourceFile) imports(name string) bool {
	return slices.ContainsFunc(f.Imports, func(spec *ast.ImportSpec) bool {
		return filepath.Base(strings.Trim(spec.Path.Value, `"`)) == name
	})
}

// followMessages marks what receives a message in f, and reports whether anything was new.
func (f *function) followMessages() (grew bool) {
	mark := func(in *function, holder ast.Expr) {
		if name := types.ExprString(holder); name != "_" && !in.messages[name] {
			in.messages[name] = true
			grew = true
		}
	}
	for n := range ast.Preorder(f.Body) {
		switch n := n.(type) {
		case *ast.AssignStmt:
			f.verdictUnused[n.Rhs[0]] = len(n.Lhs) > 1 && lastName(n.Lhs[len(n.Lhs)-1]) == "_"
			if f.decides(n.Rhs[0]) {
				continue // it is reported, and what it extracts is data, such as the name of a flag
			}
			for i, target := range n.Lhs {
				isVerdictOrError := len(n.Lhs) > len(n.Rhs) && i == len(n.Lhs)-1
				if !isVerdictOrError && f.isMessage(n.Rhs[min(i, len(n.Rhs)-1)]) {
					mark(f, target)
				}
			}
		case *ast.ValueSpec:
			for i, value := range n.Values {
				if f.isMessage(value) {
					mark(f, n.Names[i])
				}
			}
		case *ast.CallExpr:
			for _, callee := range f.callees(n) {
				for i, parameter := range callee.parameters() {
					if i < len(n.Args) && f.isMessage(n.Args[i]) {
						mark(callee, parameter)
					}
				}
			}
		case *ast.ReturnStmt:
			// A function that takes text returns a message only to the callers that pass one.
			isSource := f.returnsText() && !f.takesText() && len(n.Results) > 0 && f.isMessage(n.Results[0])
			if isSource && !f.returnsMessage {
				f.returnsMessage = true
				grew = true
			}
		}
	}
	return grew
}

func (f *function) parameters() (names []*ast.Ident) {
	for _, field := range f.Type.Params.List {
		names = append(names, field.Names...)
	}
	return names
}

func (f *function) takesText() bool { return slices.ContainsFunc(f.Type.Params.List, isText) }

func (f *function) returnsText() bool { return f.Type.Results != nil && isText(f.Type.Results.List[0]) }

func isText(field *ast.Field) bool { return lastName(field.Type) == "string" }

var (
	// editsText matches the functions of the standard library that make text of text.
	editsText = regexp.MustCompile(`^strings\.(Trim|Cut|To|Replace|Split|Fields|Join)|^fmt\.Sprint|\.Replace\w*$`)
	// searchesText matches those that test their first argument against the second.
	searchesText = regexp.MustCompile(`^(strings|bytes)\.(Contains|Has|Cut|Index|LastIndex|EqualFold|Compare|Count)`)
	// matchesText matches the functions and methods of package regexp that search an argument.
	matchesText = regexp.MustCompile(`\.(MatchString|Find(All)?String\w*)$`)

	errorVariable = regexp.MustCompile(`^err$|Err$|^Down$`) // Down is the error in a doctor.Subject
	sentinel      = regexp.MustCompile(`\b[Ee]rr[A-Z]`)
	word          = regexp.MustCompile(`[A-Za-z]{2}`)
)

func (f *function) isMessage(e ast.Expr) bool {
	switch e := ast.Unparen(e).(type) {
	case *ast.Ident, *ast.SelectorExpr:
		return f.messages[types.ExprString(e)] || lastName(e) == "CancelReason"
	case *ast.IndexExpr:
		return f.messages[types.ExprString(e)] || f.isMessage(e.X)
	case *ast.SliceExpr:
		return f.isMessage(e.X)
	case *ast.BinaryExpr:
		return e.Op == token.ADD && (f.isMessage(e.X) || f.isMessage(e.Y))
	case *ast.CallExpr:
		return f.yieldsMessage(e)
	}
	return false
}

func (f *function) yieldsMessage(call *ast.CallExpr) bool {
	name := types.ExprString(call.Fun)
	switch lastName(call.Fun) {
	case "Error", "Message", "GetMessage", "GetCancelReason", "GetProblem":
		if len(call.Args) == 0 {
			return true
		}
	case "ErrorDesc":
		return true
	}
	isError := func(e ast.Expr) bool { return errorVariable.MatchString(lastName(e)) }
	formatsError := strings.HasPrefix(name, "fmt.Sprint") && slices.ContainsFunc(call.Args, isError)
	if formatsError {
		return true
	}
	takesMessage := slices.ContainsFunc(call.Args, f.isMessage)
	if editsText.MatchString(name) {
		return takesMessage
	}
	return slices.ContainsFunc(f.callees(call), func(callee *function) bool {
		return callee.returnsMessage || takesMessage && callee.returnsText()
	})
}

// decides reports whether a node tests a message against fixed words.
func (f *function) decides(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.BinaryExpr:
		isComparison := n.Op == token.EQL || n.Op == token.NEQ
		testsX := f.testsWording(n.X, n.Y) && !f.isState(n.Y)
		testsY := f.testsWording(n.Y, n.X) && !f.isState(n.X)
		return isComparison && (testsX || testsY)
	case *ast.SwitchStmt:
		return n.Tag != nil && f.isMessage(n.Tag)
	case *ast.CallExpr:
		name := types.ExprString(n.Fun)
		if searchesText.MatchString(name) {
			return !f.verdictUnused[n] && f.testsWording(n.Args[0], n.Args[1])
		}
		if matchesText.MatchString(name) && slices.ContainsFunc(n.Args, f.isMessage) {
			pattern, _, _ := strings.Cut(name, ".")
			return !f.file.declaresWordless(pattern)
		}
	}
	return false
}

func (f *function) testsWording(subject, pattern ast.Expr) bool {
	if !f.isMessage(subject) {
		return false
	}
	if literal, ok := pattern.(*ast.BasicLit); ok {
		return word.MatchString(literal.Value)
	}
	if f.isMessage(pattern) {
		return sentinel.MatchString(types.ExprString(pattern)) // the text of a sentinel is fixed
	}
	return lastName(pattern) != "nil"
}

// isState reports whether e is a field of f's receiver or of a parameter, or a part of one.
func (f *function) isState(e ast.Expr) bool {
	owners := f.parameters()
	if f.Recv != nil {
		owners = append(owners, f.Recv.List[0].Names...)
	}
	return slices.ContainsFunc(owners, func(owner *ast.Ident) bool {
		return strings.HasPrefix(types.ExprString(e), owner.Name+".")
	})
}

// declaresWordless reports whether the file declares a regular expression without words.
func (f sourceFile) declaresWordless(name string) bool {
	for n := range ast.Preorder(f.File) {
		spec, ok := n.(*ast.ValueSpec)
		if !ok || spec.Names[0].Name != name || len(spec.Values) == 0 {
			continue
		}
		if call, ok := spec.Values[0].(*ast.CallExpr); ok && len(call.Args) == 1 {
			return !word.MatchString(types.ExprString(call.Args[0]))
		}
	}
	return false
}

// lastName returns b of the expression a.b or b, and otherwise "".
func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}
