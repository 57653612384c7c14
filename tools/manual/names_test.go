// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl"
	"github.com/cleatd/cleat/daemon/command"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/test/support/unraced"
)

var (
	// proseWords follow the name of a program or a group of commands in a sentence. So
	// do verbs that end in s or ed.
	proseWords = strings.Fields(`a again all already also and are as at before but by can cannot could did first for from here if in itself
		may must never not of on once only or ran should so that the then there through to too until will with without would`)
	// foreignFlags matches flags of other programs that a text names without the program.
	foreignFlags = regexp.MustCompile(`^(etcd-.*|generate-bash-completion|health-cmd|read-only|tmpfs|set|force-conflicts|target-version|client-cert-auth|unit|manifest|accept-warnings|resume|tpm2-pcrs)$`)
	// foreignText matches other programs' command lines, CSS variables, and names with a gap.
	foreignText  = regexp.MustCompile(`\b(systemctl|journalctl|groupadd) [^;,&|\n]*| -- .*|var\(--|"--[a-z]+"[,:) ]|--[a-z-]+-(%s|…|$)|cleatctl \w+ %s \w+`)
	foreignTable = regexp.MustCompile(`(?m)^\| Option of grpc-proxy .*\n(\|.*\n)*`)

	mention  = regexp.MustCompile(`(?:^|[\s"'(` + "`" + `=]|bin/)(cleatctl|cleatd) +([^\n]*)`)
	bareFlag = regexp.MustCompile(`(?:^|[\s"'(\[])--([a-z][a-z0-9-]*[a-z0-9])`)
	codeSpan = regexp.MustCompile("(?ms)^ *```(\\w*)\n(.*?)^ *```|`([^`\n]+)`")
	argument = regexp.MustCompile(`(?:--[\w-]+=)?(?:"[^"]*"|'[^']*'|\$\([^)]*\)|\{\{.*?\}\})\S*|\S+`)
	lower    = regexp.MustCompile(`^[a-z][a-z-]*$`)
)

// A text is a message, or a part of a page.
type text struct {
	file, text string
	code       bool // it has command lines, and no sentences
	alone      bool // its flags are cleat's, also if it names no program
	response   bool // a member sends it to cleatctl
}

func TestTexts_NameOnlyExistingCommandsAndFlags(t *testing.T) {
	unraced.Skip(t, "one goroutine parses all sources")
	p, mentions := newPrograms(), 0
	for _, each := range allTexts(t) {
		mentions += len(mention.FindAllString(each.text, -1))
		for _, problem := range p.check(each) {
			t.Errorf("%s: %s in %.200q", each.file, problem, each.text)
		}
	}
	if mentions < 1000 {
		t.Errorf("only %d commands were found", mentions)
	}
}

func TestTexts_WrongNamesAreDetected(t *testing.T) {
	p := newPrograms()
	for _, wrong := range []text{
		{text: "run cleatctl repair first"},
		{text: "cleatctl members shows them"},
		{text: "run cleatctl member delete %s"},
		{text: "use cleatctl join --name NAME"},
		{text: "run cleatctl status, then cleatctl kept delete %s --force"},
		{text: "run cleatd recover --force"},
		{text: "repeat it with --overwrite", alone: true},
		{text: "choose another with --name", alone: true, response: true},
		{text: "sudo cleatctl --socket /s get key \\\n --prefix --discard | less", code: true},
		{text: "cleatctl backups", code: true},
		{text: "cleatctl ls -x", code: true},
	} {
		if len(p.check(wrong)) == 0 {
			t.Errorf("%q passes", wrong.text)
		}
	}
	for _, page := range []string{"`kubectl exec pod -- cleatctl repair`", "```\n$ cleatctl logs\n```", "`get --overwrite`"} {
		if !slices.ContainsFunc(pageTexts("", page), func(each text) bool { return len(p.check(each)) > 0 }) {
			t.Errorf("%q passes", page)
		}
	}
}

// programs are cleatctl and cleatd by their names.
type programs map[string]*cli.Command

func newPrograms() programs {
	p := programs{}
	for _, app := range []*cli.App{ctl.App(), command.Build{}.App()} {
		p[app.Name] = &cli.Command{Name: app.Name, Flags: append(app.Flags, cli.HelpFlag, cli.VersionFlag), Subcommands: app.Commands}
	}
	return p
}

func (p programs) check(t text) (problems []string) {
	joined := foreignText.ReplaceAllString(strings.NewReplacer("\\\n", " ", " -- cleat", "; cleat").Replace(t.text), ";")
	for rest := joined; ; {
		at := mention.FindStringSubmatchIndex(rest)
		if at == nil {
			break
		}
		if problem := checkCommand(p[rest[at[2]:at[3]]], argument.FindAllString(rest[at[4]:at[5]], -1), t.code); problem != "" {
			problems = append(problems, problem)
		}
		rest = rest[at[4]-1:]
	}
	for _, found := range bareFlag.FindAllStringSubmatch(joined, -1) {
		name := found[1]
		inTool, inDaemon := hasFlagBelow(p["cleatctl"], name), hasFlagBelow(p["cleatd"], name)
		if t.alone && !inTool && !inDaemon && !foreignFlags.MatchString(name) && (!t.code || settings.EtcdFlagAdvice(name) == "") {
			problems = append(problems, "no command has --"+name)
		}
		if t.response && findFlag(name, p["cleatd"]) != nil && findFlag(name, p["cleatctl"].Command("join")) == nil {
			problems = append(problems, "users of cleatctl cannot pass the setting --"+name)
		}
	}
	return problems
}

// checkCommand follows the words after a program's name until the command line ends. In
// a sentence, that is at a punctuation mark or at a word in lower case.
func checkCommand(program *cli.Command, words []string, code bool) string {
	levels, typed := []*cli.Command{program}, program.Name
	var flags []string
	for i := 0; i < len(words) && words[i] != "--" && !strings.ContainsAny(words[i][:1], "|;&#(<>"); i++ {
		word, last := strings.TrimRight(words[i], ".,;:)]\"'`"), levels[len(levels)-1]
		name, _, attached := strings.Cut(strings.TrimLeft(word, "[-"), "=")
		switch sub := last.Command(word); {
		case strings.HasPrefix(strings.TrimPrefix(word, "["), "-") && lower.MatchString(name):
			flags = append(flags, name)
			if f, ok := findFlag(name, levels...).(cli.DocGenerationFlag); ok && f.TakesValue() && !attached && word == words[i] && i+1 < len(words) {
				i++
				word = strings.TrimRight(words[i], ".,;:)`")
			}
		case sub != nil:
			levels, typed = append(levels, sub), typed+" "+word
		case !lower.MatchString(word):
		case len(last.Subcommands) > 0 && word != "help" && word != "version" && (code || len(flags) == 0 && !isProse(last, word)):
			return fmt.Sprintf("%s has no command %s", typed, word)
		case !code:
			i = len(words) - 1
		}
		if word != words[i] && (!code || strings.ContainsAny(words[i][len(words[i])-1:], ";)`") && !strings.Contains(words[i], "(")) {
			break
		}
	}
	if program.Name == "cleatd" { // its commands inherit no flags
		levels = []*cli.Command{levels[len(levels)-1], {Flags: []cli.Flag{cli.HelpFlag}}}
	}
	for _, name := range flags {
		if findFlag(name, levels...) == nil {
			return fmt.Sprintf("%s has no flag %s", typed, name)
		}
	}
	return ""
}

func isProse(group *cli.Command, word string) bool {
	stem, verb := strings.CutSuffix(word, "s")
	return slices.Contains(proseWords, word) || strings.HasSuffix(word, "ed") || verb && group.Command(stem) == nil
}

// findFlag prefers the flag of the last command.
func findFlag(name string, commands ...*cli.Command) cli.Flag {
	for _, c := range slices.Backward(commands) {
		if i := slices.IndexFunc(c.Flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), name) }); i >= 0 {
			return c.Flags[i]
		}
	}
	return nil
}

func hasFlagBelow(c *cli.Command, name string) bool {
	return findFlag(name, c) != nil || slices.ContainsFunc(c.Subcommands, func(sub *cli.Command) bool { return hasFlagBelow(sub, name) })
}

// allTexts returns what users read: the strings of the product, the pages, the web page,
// and what the packages install.
func allTexts(t *testing.T) (all []text) {
	skipped := []string{"test", "bin", "dist", "run", "docs/bench", "packaging/apparmor", "packaging/dev/faulty.sh", "packaging/lab", "packaging/tools", "CHANGELOG.md"}
	repository := os.DirFS("../..")
	err := fs.WalkDir(repository, ".", func(name string, d fs.DirEntry, err error) error {
		skip := err == nil && name != "." && (slices.Contains(skipped, name) || d.Name()[0] == '.' || d.Name() == "testdata")
		if skip && d.IsDir() {
			return fs.SkipDir
		}
		if err != nil || skip || !d.Type().IsRegular() || strings.HasSuffix(name, "_test.go") || strings.Contains(name, ".min.") {
			return err
		}
		content, err := fs.ReadFile(repository, name)
		switch ext := path.Ext(name); {
		case ext == ".go":
			all = append(all, goTexts(t, name, content)...)
		case ext == ".md":
			all = append(all, pageTexts(name, string(content))...)
		case ext == ".js", ext == ".html", strings.HasPrefix(name, "packaging/"):
			for line := range strings.Lines(string(content)) {
				all = append(all, text{file: name, text: line, alone: ext == ".js" || strings.Contains(name, "prometheus")})
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func pageTexts(file, page string) (all []text) {
	page, tool := foreignTable.ReplaceAllString(page, ""), ctl.App()
	for _, m := range codeSpan.FindAllStringSubmatch(page, -1) {
		if first, _, _ := strings.Cut(m[3], " "); strings.Contains(m[3], " --") && tool.Command(first) != nil {
			m[3] = "cleatctl " + m[3]
		}
		for line := range strings.Lines(strings.ReplaceAll(m[2], "\\\n", " ") + m[3]) {
			line, comment, _ := strings.Cut(" "+line, " # ")
			all = append(all, text{file: file, text: comment},
				text{file: file, text: line, code: m[1] == "sh" || m[3] != "" || strings.HasPrefix(line, " $ "), alone: strings.HasPrefix(m[3], "--")})
		}
	}
	for line := range strings.Lines(codeSpan.ReplaceAllString(page, "…;")) {
		all = append(all, text{file: file, text: line})
	}
	return all
}

func goTexts(t *testing.T, file string, source []byte) (all []text) {
	parsed, err := parser.ParseFile(token.NewFileSet(), file, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	var responseEnd token.Pos
	ast.Inspect(parsed, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok {
			switch callee := string(source[call.Fun.Pos()-1 : call.Fun.End()-1]); {
			case strings.HasPrefix(callee, "exec.Command"): // the flags of another program
				return false
			case strings.HasPrefix(callee, "status.Error"):
				responseEnd = call.End()
			}
		}
		value, whole := literalText(n)
		if value != "" {
			all = append(all, text{file: file, text: value, alone: !strings.HasPrefix(file, "tools/") || strings.HasPrefix(file, "tools/manual/"), response: n.Pos() < responseEnd})
		}
		return !whole
	})
	return all
}

// literalText returns a string literal or a sum of them, with %s for any other operand.
func literalText(n ast.Node) (value string, whole bool) {
	switch n := n.(type) {
	case *ast.BasicLit:
		value, _ = strconv.Unquote(n.Value) // a number has no text
		return value, true
	case *ast.BinaryExpr:
		if n.Op == token.ADD {
			left, leftWhole := literalText(n.X)
			right, rightWhole := literalText(n.Y)
			return cmp.Or(left, "%s") + cmp.Or(right, "%s"), leftWhole && rightWhole
		}
	}
	return "", false
}
