// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"bytes"
	"errors"
	"io"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

const noAliases = "unsupported anchor or alias: repeat the value, or quote text that begins with & or *"

func decodeYAML(data []byte) (*yaml.Node, error) {
	// The library reports these without a line, or takes them for line breaks.
	if at := bytes.IndexFunc(data, func(r rune) bool {
		return unicode.IsControl(r) && r != '\n' && r != '\r' && r != '\t' || r == '\u2028' || r == '\u2029'
	}); at >= 0 {
		r, _ := utf8.DecodeRune(data[at:])
		return nil, ErrorAt(lineAt(data, at), "control character: remove it, or write it in double quotes as %q", string(r))
	}
	data = version12.ReplaceAll(data, []byte("${1}1.1")) // the library refuses 1.2, which reads text alike
	if bytes.Contains(data, []byte(`\/`)) {
		// The library lacks this escape. One of the same length shows where it is an escape.
		root, err := decodeDocument(bytes.ReplaceAll(data, []byte(`\/`), []byte(`\_`)))
		if err != nil {
			return nil, err
		}
		data = unescapeSlashes(data, root)
	}
	root, err := decodeDocument(data)
	if err == nil {
		(&position{data, 1, 1}).walk(root, restoreTags)
	}
	return root, err
}

var (
	version12    = regexp.MustCompile(`^((?:[ \t]*(?:[#%].*)?\r?\n)*%YAML[ \t]+)1\.2`)
	doubleQuoted = regexp.MustCompile(`(?s)^[^"]*"(?:[^"\\]|\\.)*"`) // after an anchor or a tag
)

func unescapeSlashes(data []byte, root *yaml.Node) (out []byte) {
	unescaper, copied := strings.NewReplacer(`\\`, `\\`, `\/`, `/`), 0
	(&position{data, 1, 1}).walk(root, func(n *yaml.Node, source []byte) {
		if start := len(data) - len(source); n.Style&yaml.DoubleQuotedStyle != 0 && start >= copied {
			quoted := doubleQuoted.Find(source)
			out = append(append(out, data[copied:start]...), unescaper.Replace(string(quoted))...)
			copied = start + len(quoted)
		}
	})
	return append(out, data[copied:]...)
}

func decodeDocument(data []byte) (*yaml.Node, error) {
	var root *yaml.Node
	for decoder := yaml.NewDecoder(bytes.NewReader(data)); ; {
		var document yaml.Node
		switch err := decoder.Decode(&document); {
		case errors.Is(err, io.EOF) && root == nil:
			return nil, ErrorAt(1, "the file is empty")
		case errors.Is(err, io.EOF):
			return root, nil
		case err != nil:
			return nil, yamlError(data, err)
		case document.Content[0].Tag == "!!null": // a stray ---
		case root != nil:
			return nil, ErrorAt(document.Line, "a second YAML document: put each into a file of its own, and apply those that you need")
		default:
			root = document.Content[0]
		}
	}
}

// position moves forward through a text, and counts as the library does.
type position struct {
	left         []byte
	line, column int
}

// walk calls visit for each node with the text from its beginning on.
func (p *position) walk(n *yaml.Node, visit func(n *yaml.Node, source []byte)) {
	for len(p.left) > 0 && (p.line < n.Line || p.line == n.Line && p.column < n.Column) {
		r, size := utf8.DecodeRune(p.left)
		p.left, p.column = p.left[size:], p.column+1
		if r == '\n' || r == '\r' && !bytes.HasPrefix(p.left, []byte("\n")) {
			p.line, p.column = p.line+1, 1
		}
	}
	visit(n, p.left)
	for _, child := range n.Content {
		p.walk(child, visit)
	}
}

// restoreTags marks a scalar if the library has dropped its tag "!", or has joined list items
// to it.
func restoreTags(n *yaml.Node, source []byte) {
	switch {
	case n.Kind != yaml.ScalarNode:
	case n.Style&yaml.TaggedStyle == 0 && bytes.HasPrefix(source, []byte("!")):
		n.Tag, n.Style = "!", n.Style|yaml.TaggedStyle
	case n.Style == 0 && foldsList(n.Value, source):
		n.Tag = foldedListTag
	}
}

// foldsList reports whether a continuation line of an unquoted value begins with a list's dash.
func foldsList(value string, source []byte) bool {
	if !strings.Contains(value, "- ") || bytes.HasPrefix(source, []byte(value)) {
		return false
	}
	for line := range bytes.Lines(source) {
		rest, whole := strings.CutPrefix(value, string(bytes.TrimSpace(line)))
		value = strings.TrimLeft(rest, " \n")
		if !whole || value == "" {
			break
		}
		if strings.HasPrefix(value, "- ") {
			return true
		}
	}
	return false
}

var (
	yamlMessage   = regexp.MustCompile(`(?s)^(?:yaml: )?(?:line (\d+): )?(.*)`)
	unknownAnchor = regexp.MustCompile(`unknown anchor '(.*)'`)
)

// pastedText are causes of syntax errors that the library's messages do not name.
var pastedText = []struct {
	pattern *regexp.Regexp
	advice  string
}{
	{regexp.MustCompile("(?m)^```"), "a Markdown fence: remove it"},
	{regexp.MustCompile(`(?m)^/[/*]`), "invalid comment: YAML uses #, and JSON has none"},
	{regexp.MustCompile(`(?m)^ {0,2}([^\s:]+:)?\x{a0}`), "a no-break space: replace it with a space"},
}

// yamlError finds the line of a syntax error, which the library has only as text.
func yamlError(data []byte, err error) error {
	if found := unknownAnchor.FindStringSubmatch(err.Error()); found != nil {
		return ErrorAt(lineAt(data, bytes.Index(data, []byte("*"+found[1]))), noAliases)
	}
	found := yamlMessage.FindStringSubmatch(err.Error())
	for _, pasted := range pastedText {
		if at := pasted.pattern.FindIndex(data); at != nil {
			return ErrorAt(lineAt(data, at[0]), "%s", pasted.advice)
		}
	}
	if at := appendedText.FindIndex(data); at != nil {
		return ErrorAt(lineAt(data, at[1]-1), afterEnd)
	}
	line, _ := strconv.Atoi(found[1]) // the first line has no number
	if strings.Contains(found[2], "expected ',' or") {
		line++ // the library counts the line of an unclosed bracket from zero
	}
	if strings.Contains(found[2], "expected key") || strings.Contains(found[2], "tab character") {
		line = failingLine(data, err) // the library names the start of the mapping or of the previous value
	}
	return ErrorAt(line, `%s: indent keys equally with spaces, and quote values with special characters`, found[2])
}

// failingLine parses again to see how far the library reads, and then steps back over its
// lookahead for as long as the error stays the same.
func failingLine(data []byte, failure error) int {
	const lookahead = 4 // lines
	r := &lineReader{data}
	_ = yaml.NewDecoder(r).Decode(new(yaml.Node)) // the caller has the error
	end := len(data) - len(r.left)
	for range lookahead {
		start := bytes.LastIndexByte(bytes.TrimRight(data[:end], " \r\n"), '\n') + 1
		if err := yaml.Unmarshal(data[:start], new(yaml.Node)); err == nil || err.Error() != failure.Error() {
			break
		}
		end = start
	}
	return lineAt(data, len(bytes.TrimRight(data[:end], " \r\n")))
}

// lineReader returns at most one line from each Read.
type lineReader struct{ left []byte }

func (r *lineReader) Read(p []byte) (int, error) {
	if len(r.left) == 0 {
		return 0, io.EOF
	}
	n := copy(p, r.left)
	if at := bytes.IndexByte(p[:n], '\n'); at >= 0 {
		n = at + 1
	}
	r.left = r.left[n:]
	return n, nil
}
