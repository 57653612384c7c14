// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"fmt"
	"iter"
	"regexp"
	"strings"
)

// Assignment is a NAME=value in a file.
type Assignment struct {
	Name, Value string
	Source      string // the value as it was typed, with its quotes and escapes
	Line        int
}

// SyntaxError is a mistake in a file of assignments. It does not quote the file, which may hold secrets.
type SyntaxError struct {
	Line   int
	Reason string
}

func (e *SyntaxError) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Reason) }

var (
	assignmentStart = regexp.MustCompile(`^[ \t]*(?:export[ \t]+)?([A-Za-z_][\w.-]*)[ \t]*=`)
	quotedValue     = regexp.MustCompile(`(?s)^(?:'[^']*'|"(?:[^"\\]|\\.)*")`)
	trailingComment = regexp.MustCompile(`[ \t]#`)

	unescaper = strings.NewReplacer(
		`\n`, "\n", `\r`, "\r", `\t`, "\t", `\"`, `"`, `\\`, `\`, `\$`, `$`, "\\`", "`", "\\\n", "")
)

// Assignments parses the syntax on which the dialects of .env files agree:
//
//	# a comment
//	export A=text # a comment      "export" is optional
//	B='any text, also lines'
//	C="the escapes \n \r \t \" \\ \$ \`"
//
// The dialects disagree on $NAME, which stays as it was typed. An error is a [*SyntaxError], and
// ends the sequence.
func Assignments(text string) iter.Seq2[Assignment, error] {
	return func(yield func(Assignment, error) bool) {
		rest := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
		for number := 1; rest != ""; number++ {
			if line, after, _ := strings.Cut(rest, "\n"); isBlankOrComment(line) {
				rest = after
				continue
			}
			a, after, err := cutAssignment(rest, number)
			if !yield(a, err) || err != nil {
				return
			}
			number += strings.Count(a.Source, "\n")
			rest = after
		}
	}
}

// BeginsWithAssignment reports whether the first line that is neither blank nor a comment begins with NAME=.
func BeginsWithAssignment(text string) bool {
	for line := range strings.Lines(text) {
		if !isBlankOrComment(line) {
			return assignmentStart.MatchString(line)
		}
	}
	return false
}

// cutAssignment returns the assignment with which text begins, and the lines after it.
func cutAssignment(text string, line int) (a Assignment, rest string, err error) {
	start := assignmentStart.FindStringSubmatch(text)
	switch {
	case start == nil && strings.Contains(text, "\x00"):
		return a, "", &SyntaxError{line, "expected NAME=value, but the file has NUL bytes: save it in UTF-8"}
	case start == nil:
		return a, "", &SyntaxError{line,
			"expected NAME=value: put a value of several lines in quotes, and # before a comment"}
	}
	source, rest, err := cutValue(text[len(start[0]):], line)
	return Assignment{Name: start[1], Value: unquote(source), Source: source, Line: line}, rest, err
}

// cutValue returns the source of the value with which text begins, and the lines after it.
func cutValue(text string, line int) (source, rest string, err error) {
	trimmed := strings.TrimLeft(text, " \t")
	if !strings.HasPrefix(trimmed, `'`) && !strings.HasPrefix(trimmed, `"`) {
		source, rest, _ = strings.Cut(text, "\n")
		return strings.Trim(trailingComment.Split(source, 2)[0], " \t"), rest, nil
	}
	source = quotedValue.FindString(trimmed)
	if source == "" {
		return "", "", &SyntaxError{line, "the closing quote is missing"}
	}
	after, rest, _ := strings.Cut(trimmed[len(source):], "\n")
	if !isBlankOrComment(after) {
		return "", "", &SyntaxError{line,
			`text follows the closing quote: put the whole value in double quotes, and write \" within it`}
	}
	return source, rest, nil
}

func unquote(source string) string {
	switch {
	case strings.HasPrefix(source, `'`):
		return source[1 : len(source)-1]
	case strings.HasPrefix(source, `"`):
		return unescaper.Replace(source[1 : len(source)-1])
	}
	return source
}

func isBlankOrComment(line string) bool {
	line = strings.TrimSpace(line)
	return line == "" || line[0] == '#'
}
