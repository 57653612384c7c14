// SPDX-License-Identifier: Apache-2.0

package render

import (
	"bytes"
	"context"
	"fmt"
	"runtime"
	"strings"
	"text/template"
	"text/template/parse"

	"github.com/cleatd/cleat/internal/usertext"
)

// Template is a parsed template. It may not be used concurrently.
type Template struct{ parsed *template.Template }

// ReadTemplate parses a file. Errors name its path and line.
func ReadTemplate(path string) (*Template, error) {
	text, err := usertext.ReadFileUpTo(path, usertext.MaxSmallFile)
	if err != nil {
		return nil, fmt.Errorf("read the template: %w", err)
	}
	text = usertext.Decode(text)
	if bytes.Contains(text, []byte("{\x00{")) { // the actions would be copied to the output as text
		return nil, fmt.Errorf("%s is in UTF-16 without a byte order mark: save it in UTF-8", path)
	}
	if runtime.GOOS != "windows" { // programs here read \r as part of the last word
		text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	}
	return ParseTemplate(path, string(text))
}

// ParseTemplate parses a template. Errors name it and the line.
func ParseTemplate(name, text string) (*Template, error) {
	parsed, err := template.New(name).Funcs(functions(context.Background(), nil)).Parse(text)
	if err != nil {
		return nil, explainTemplate(err, nil)
	}
	for _, each := range parsed.Templates() {
		guard(each.Root)
	}
	return &Template{parsed}, nil
}

func (t *Template) execute(ctx context.Context, v *view) ([]byte, error) {
	var text bytes.Buffer
	v.ahead.template = t.parsed
	if err := t.parsed.Funcs(functions(ctx, v)).Execute(&text, nil); err != nil {
		return nil, explainTemplate(err, v)
	}
	return text.Bytes(), nil
}

// The functions that guard adds to a template.
const (
	guardName      = "output" // all output passes through it
	literalName    = "literal"
	charactersName = "characters"
	sliceableName  = "sliceable"
)

// guard appends the function output to each pipeline that prints, so that a value
// cannot add a line to the result. Literals are the template's own.
func guard(node parse.Node) {
	switch n := node.(type) {
	case *parse.ListNode:
		if n == nil { // a template without this branch
			return
		}
		for _, each := range n.Nodes {
			guard(each)
		}
	case *parse.IfNode:
		guardBranches(&n.BranchNode)
	case *parse.RangeNode:
		guardBranches(&n.BranchNode)
	case *parse.WithNode:
		guardBranches(&n.BranchNode)
	case *parse.TemplateNode:
		markLiterals(n.Pipe)
	case *parse.ActionNode:
		markLiterals(n.Pipe)
		if len(n.Pipe.Decl) == 0 {
			n.Pipe.Cmds = append(n.Pipe.Cmds, call(guardName, n.Pipe.Pos))
		}
	}
}

func guardBranches(n *parse.BranchNode) {
	markLiterals(n.Pipe)
	guard(n.List)
	guard(n.ElseList)
}

// markLiterals passes each literal with a line break or a verb through the function
// literal, and adapts the arguments of built-in functions.
func markLiterals(p *parse.PipeNode) {
	if p == nil { // a template without an argument
		return
	}
	for _, command := range p.Cmds {
		for i, arg := range command.Args {
			if chain, is := arg.(*parse.ChainNode); is {
				arg = chain.Node
			}
			switch n := arg.(type) {
			case *parse.PipeNode:
				markLiterals(n)
			case *parse.StringNode:
				if hasBreak(n.Text) || strings.Contains(n.Text, "%") {
					command.Args[i] = through(literalName, n)
				}
			}
		}
	}
	adaptBuiltins(p)
}

// adaptBuiltins converts the arguments of text/template's own functions, which do not know
// the types of text.
func adaptBuiltins(p *parse.PipeNode) {
	var commands []*parse.CommandNode
	for i, command := range p.Cmds {
		if adapter := adapterFor(command.Args[0]); adapter != "" {
			for j, arg := range command.Args[1:] {
				if arg.Type() != parse.NodeNil {
					command.Args[j+1] = through(adapter, arg)
				}
			}
			if i > 0 { // the last argument is the previous result
				commands = append(commands, call(adapter, command.Pos))
			}
		}
		commands = append(commands, command)
	}
	p.Cmds = commands
}

func adapterFor(function parse.Node) string {
	if name, is := function.(*parse.IdentifierNode); is {
		switch name.Ident {
		case "index", "len":
			return charactersName
		case "slice":
			return sliceableName
		}
	}
	return ""
}

func through(function string, arg parse.Node) parse.Node {
	return &parse.PipeNode{NodeType: parse.NodePipe, Pos: arg.Position(), Cmds: []*parse.CommandNode{call(function, arg.Position(), arg)}}
}

func call(function string, at parse.Pos, args ...parse.Node) *parse.CommandNode {
	return &parse.CommandNode{NodeType: parse.NodeCommand, Pos: at, Args: append([]parse.Node{parse.NewIdentifier(function).SetPos(at)}, args...)}
}
