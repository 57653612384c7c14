// SPDX-License-Identifier: Apache-2.0

// Package keyfile stores the keys below a prefix as YAML, JSON or a directory tree.
//
//	prefix: /app/
//	cluster: "8e9e05c52164694d"    where and when it was exported; optional
//	revision: 42
//	keys:
//	  db/host: db1                 the key /app/db/host
//	end: true                      required with a revision, to detect truncation
//
// The invariant: any names and values round-trip byte for byte. A scalar is the text that
// the user typed, never a number or a boolean. Package plan compares files with the store.
package keyfile

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/cleatd/cleat/internal/usertext"
)

// Limits of a file or tree.
const (
	MaxKeys  = 1_000_000
	MaxBytes = 256 << 20
)

// ErrTooLarge means that a file exceeds the limits.
var ErrTooLarge = errors.New("a file holds at most 1,000,000 keys and 256 MiB: split it by prefix")

// File is a set of keys.
type File struct {
	Prefix    string
	HasPrefix bool    // the empty prefix is valid too
	Cluster   uint64  // zero: unknown
	Revision  int64   // zero: unknown
	Entries   []Entry // sorted by name, without duplicates
}

// Entry is a key without the prefix, and its value.
type Entry struct {
	Name  string
	Value []byte
}

// Error is a mistake in a file.
type Error struct {
	File   string
	Line   int
	Reason string
}

func (e *Error) Error() string { return fmt.Sprintf("%s:%d: %s", e.File, e.Line, e.Reason) }

func errorAt(line int, format string, args ...any) error {
	return &Error{Line: max(line, 1), Reason: fmt.Sprintf(format, args...)}
}

// Read is [Parse] for a stream.
func Read(name string, r io.Reader) (*File, error) {
	data, err := io.ReadAll(io.LimitReader(r, MaxBytes+1))
	if err != nil {
		return nil, err
	}
	return Parse(name, data)
}

// Parse reads JSON if the text begins with a brace, and otherwise YAML, in UTF-8 or UTF-16.
// It fails with an [Error] that has the given name, or with [ErrTooLarge].
func Parse(name string, data []byte) (*File, error) {
	f, err := parse(data)
	if mistake, ok := errors.AsType[*Error](err); ok {
		mistake.File = name
		return nil, mistake
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return f, nil
}

func parse(data []byte) (*File, error) {
	if len(data) > MaxBytes {
		return nil, ErrTooLarge
	}
	data = usertext.Decode(data)
	number := 0
	for line := range bytes.Lines(data) {
		if number++; !utf8.Valid(line) {
			return nil, errorAt(number, "invalid UTF-8: save the file in UTF-8")
		}
	}
	decode := decodeYAML
	if bytes.HasPrefix(bytes.TrimSpace(data), []byte("{")) {
		decode = decodeJSON
	}
	root, err := decode(data)
	if err != nil {
		return nil, err
	}
	if root.Kind != yaml.MappingNode {
		return nil, errorAt(root.Line, `expected the fields "prefix" and "keys", as cleatctl export writes them`)
	}
	p := parser{fields: map[string]bool{}, lines: map[string]int{}}
	for pair := range slices.Chunk(root.Content, 2) {
		if err := p.field(pair[0], pair[1]); err != nil {
			return nil, err
		}
	}
	if !p.fields["keys"] {
		return nil, errorAt(number, `the field "keys" is missing`)
	}
	if p.fields["revision"] && !p.fields["end"] {
		return nil, errorAt(number, `the file seems truncated: an export's last field is "end: true"`)
	}
	if p.blank != 0 && !p.fields["end"] {
		return nil, errorAt(p.blank, needsEntries)
	}
	p.file.sort()
	return &p.file, nil
}

func (f *File) sort() {
	slices.SortFunc(f.Entries, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
}

// parser builds a file from the nodes of either syntax.
type parser struct {
	file   File
	fields map[string]bool
	lines  map[string]int // of each name
	blank  int            // the line of a "keys" with nothing below it, as in a truncated file
}

const needsEntries = `"keys" needs indented lines of the form "name: value", or {} for none`

func (p *parser) field(name, value *yaml.Node) (err error) {
	if p.fields[name.Value] {
		return errorAt(name.Line, "duplicate field %q", name.Value)
	}
	p.fields[name.Value] = true
	switch name.Value {
	case "keys", "base64_keys":
		return p.entries(value, name.Value != "keys")
	case "prefix":
		p.file.HasPrefix = true
		p.file.Prefix, err = textOf(value)
	case "cluster":
		if p.file.Cluster, err = strconv.ParseUint(value.Value, 16, 64); err != nil {
			return errorAt(value.Line, "cluster %.40q is not a hexadecimal ID", value.Value)
		}
	case "revision":
		if p.file.Revision, err = strconv.ParseInt(value.Value, 10, 64); err != nil || p.file.Revision < 1 {
			return errorAt(value.Line, "revision %.40q is not a positive number", value.Value)
		}
	case "end":
		if !strings.EqualFold(value.Value, "true") {
			return errorAt(name.Line, `expected "end: true", with all keys above it`)
		}
	default:
		return errorAt(name.Line, `unknown field %.80q: the fields are prefix, cluster, revision, keys and end; indent keys below "keys"`, name.Value)
	}
	return err
}

func (p *parser) entries(keys *yaml.Node, encoded bool) error {
	if keys.Tag == "!!null" && keys.Kind == yaml.ScalarNode {
		p.blank = keys.Line
		return nil
	}
	if keys.Kind != yaml.MappingNode {
		return errorAt(keys.Line, needsEntries)
	}
	if len(p.lines)+len(keys.Content)/2 > MaxKeys {
		return ErrTooLarge
	}
	for pair := range slices.Chunk(keys.Content, 2) {
		name, err := textOf(pair[0])
		if err == nil && encoded {
			name, err = decodeBase64(pair[0])
		}
		if err != nil {
			return err
		}
		if first, ok := p.lines[name]; ok {
			return errorAt(pair[0].Line, "duplicate key %.200q, first in line %d", name, first)
		}
		p.lines[name] = pair[0].Line
		value, err := textOf(pair[1])
		if err != nil {
			return err
		}
		p.file.Entries = append(p.file.Entries, Entry{name, []byte(value)})
	}
	return nil
}

// textOf refuses the syntax with which YAML would drop a part of an unquoted value, such as
// a password that begins with &, ! or #.
func textOf(n *yaml.Node) (string, error) {
	switch {
	case n.Kind == yaml.AliasNode || n.Anchor != "":
		return "", errorAt(n.Line, noAliases)
	case n.Kind == yaml.MappingNode && len(n.Content) == 2 && n.Content[0].Value == "base64" && n.Content[1].Kind == yaml.ScalarNode:
		return decodeBase64(n.Content[1])
	case n.Kind != yaml.ScalarNode:
		return "", errorAt(n.Line, "a value is text, not a list or mapping: quote it, or write nested keys as parent/child")
	case n.Tag == "!!binary":
		return decodeBase64(n)
	case n.Style&yaml.TaggedStyle != 0 && n.Tag != "!!str":
		return "", errorAt(n.Line, "unsupported tag: quote text that begins with !")
	case n.Style == 0 && n.Value == "":
		return "", errorAt(n.Line, `the value is missing: write "" for an empty one, and quote text that begins with #`)
	}
	return n.Value, nil
}

func decodeBase64(n *yaml.Node) (string, error) {
	data, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(n.Value), ""))
	if err != nil {
		return "", errorAt(n.Line, "%v", err)
	}
	return string(data), nil
}

func encodeBase64(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

func lineAt(data []byte, offset int) int {
	return 1 + bytes.Count(data[:max(0, min(offset, len(data)))], []byte("\n"))
}
