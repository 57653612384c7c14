// SPDX-License-Identifier: Apache-2.0

// Package keyfile stores the keys below a prefix as YAML, JSON or a directory tree.
//
//	prefix: /app/
//	cluster: "8e9e05c52164694d"    where and when it was exported; optional
//	revision: 42
//	keys:
//	  db/host: db1                 the key /app/db/host
//	end: true                      required with a cluster or revision, to detect truncation
//
// It also reads the files of applications: nested YAML and JSON (nested.go), and .env (env.go).
//
// The invariant: any names and values round-trip byte for byte. A scalar is the text that
// the user typed, never a number or a boolean. Package plan compares files with the store.
package keyfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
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
	Foreign   bool    // an application's file: nested or .env
	IsEnv     bool    // the names are variables: see [File.MatchVariables]

	lists map[string]int // the lengths of a nested file's lists, by the text before an index
}

func (f *File) hasOrigin() bool { return f.Cluster != 0 || f.Revision != 0 }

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

	mayBeNested bool // an application's file that was taken for an export has this mistake too
}

func (e *Error) Error() string { return fmt.Sprintf("%s:%d: %s", e.File, e.Line, e.Reason) }

// ErrorAt returns an [Error] without a file name, which [Read], [Parse] and [Decode] add.
func ErrorAt(line int, format string, args ...any) error {
	return &Error{Line: max(line, 1), Reason: fmt.Sprintf(format, args...)}
}

// wrongFieldAt is ErrorAt for a field that an export does not have, or not with such a value.
func wrongFieldAt(line int, format string, args ...any) error {
	return &Error{Line: max(line, 1), Reason: fmt.Sprintf(format, args...), mayBeNested: true}
}

// Read is like [Parse], but also accepts .env, and nested YAML or JSON without the fields of an
// export or of another command's dump. With nested set, such fields are keys like any other.
func Read(name string, r io.Reader, nested bool) (*File, error) {
	if extension := strings.ToLower(filepath.Ext(name)); slices.Contains([]string{".properties", ".toml", ".ini"}, extension) {
		return nil, fmt.Errorf("%s: %s files are not supported: convert it to YAML, JSON or .env, or store it as one value with cleatctl put", name, extension)
	}
	data, err := io.ReadAll(io.LimitReader(r, MaxBytes+1))
	if err != nil {
		return nil, err
	}
	return parseText(name, data, func(text []byte) (*File, error) {
		namedEnv := IsEnvFile(name) && !bytes.HasPrefix(text, []byte("prefix:")) // an export may have any name
		if !nested && (namedEnv || usertext.BeginsWithAssignment(string(text))) {
			return parseEnv(text)
		}
		root, err := decode(text)
		switch {
		case err != nil:
			return nil, err
		case nested:
			return flatten(root)
		case !isExport(root):
			if err := refuseDump(root); err != nil {
				return nil, err
			}
			return flatten(root)
		}
		f, err := parseExport(root, text)
		if mistake, ok := errors.AsType[*Error](err); ok && mistake.mayBeNested {
			mistake.Reason += ", or use --nested if the file is not an export"
		}
		return f, err
	})
}

// Parse reads the form of an export: JSON if the text begins with a bracket, and otherwise YAML,
// in UTF-8 or UTF-16. It fails with an [Error] that has the given name, or with [ErrTooLarge].
func Parse(name string, data []byte) (*File, error) {
	return parseText(name, data, func(text []byte) (*File, error) {
		root, err := decode(text)
		if err != nil {
			return nil, err
		}
		return parseExport(root, text)
	})
}

// Decode reads YAML or JSON of another kind than keys, with the encodings, limits and errors of
// [Parse], and calls parse with its root.
func Decode(name string, r io.Reader, parse func(root *yaml.Node) error) error {
	data, err := io.ReadAll(io.LimitReader(r, MaxBytes+1))
	if err != nil {
		return err
	}
	_, err = parseText(name, data, func(text []byte) (*File, error) {
		root, err := decode(text)
		if err != nil {
			return nil, err
		}
		return nil, parse(root)
	})
	return err
}

// parseText calls parse with valid UTF-8.
func parseText(name string, data []byte, parse func([]byte) (*File, error)) (*File, error) {
	if len(data) > MaxBytes {
		return nil, fmt.Errorf("%s: %w", name, ErrTooLarge)
	}
	data = usertext.Decode(data)
	number := 0
	for line := range bytes.Lines(data) {
		number++
		if !utf8.Valid(line) || bytes.IndexByte(line, 0) >= 0 { // NUL: UTF-16 without a byte order mark
			return nil, &Error{File: name, Line: number, Reason: "invalid UTF-8: save the file in UTF-8"}
		}
	}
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

func isJSON(text []byte) bool {
	text = bytes.TrimSpace(text)
	return len(text) > 0 && (text[0] == '{' || text[0] == '[')
}

func decode(text []byte) (*yaml.Node, error) {
	if err := checkSize(text); err != nil {
		return nil, err
	}
	if isJSON(text) {
		return decodeJSON(text)
	}
	return decodeYAML(text)
}

func (f *File) sort() {
	slices.SortFunc(f.Entries, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
}

// builder collects the entries of a file.
type builder struct {
	file  File
	lines map[string]int // of each name
	size  int            // aliases and nesting make it exceed that of the text
}

const duplicateKey = "duplicate key %.200q, first in line %d"

func (b *builder) add(name, value string, line int) error {
	if first, ok := b.lines[name]; ok {
		return ErrorAt(line, duplicateKey, name, first)
	}
	b.size += len(name) + len(value)
	if b.size > MaxBytes || len(b.lines) == MaxKeys {
		return ErrTooLarge
	}
	if b.lines == nil {
		b.lines = map[string]int{}
	}
	b.lines[name], b.file.Entries = line, append(b.file.Entries, Entry{name, []byte(value)})
	return nil
}

func (b *builder) finish() *File {
	b.file.sort()
	return &b.file
}

func lineAt(data []byte, offset int) int {
	return 1 + bytes.Count(data[:max(0, min(offset, len(data)))], []byte("\n"))
}
