// SPDX-License-Identifier: Apache-2.0

// Package edit has the rules for a value that comes back from an editor. cleatctl edit and
// the web page share them.
//
// The invariant: a value that was not edited keeps its bytes, and causes no warning.
package edit

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/cleatd/cleat/internal/usertext"
)

var byteOrderMark = []byte("\ufeff")

// Trim removes what editors add on saving, unless the original had it: a byte order mark,
// CRLF and one final newline. The original must be text.
func Trim(original, saved []byte) []byte {
	if !bytes.HasPrefix(original, byteOrderMark) {
		saved = usertext.Decode(saved)
	}
	if !bytes.Contains(original, []byte("\r")) {
		saved = bytes.ReplaceAll(saved, []byte("\r\n"), []byte("\n"))
	}
	if bytes.HasSuffix(original, []byte("\n")) {
		return saved
	}
	if !bytes.HasSuffix(original, []byte("\r")) && bytes.HasSuffix(saved, []byte("\r\n")) {
		return saved[:len(saved)-2]
	}
	return bytes.TrimSuffix(saved, []byte("\n"))
}

// Syntax returns "json" or "yaml" for a valid mapping or list, and otherwise "". Scalars do
// not count, because nearly any text is one.
func Syntax(value []byte) string {
	value = bytes.TrimPrefix(value, byteOrderMark)
	if json.Valid(value) && bytes.ContainsAny(bytes.TrimSpace(value)[:1], "{[") {
		return "json"
	}
	if structured, err := parseYAML(value); structured && err == nil {
		return "yaml"
	}
	return ""
}

// Warning says where a value breaks the syntax of its original, or is empty.
func Warning(original, value []byte) string {
	value = bytes.TrimPrefix(value, byteOrderMark)
	switch Syntax(original) {
	case "json":
		if mistake, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(value, new(json.RawMessage))); ok {
			line := 1 + bytes.Count(value[:max(mistake.Offset-1, 0)], []byte("\n"))
			return fmt.Sprintf("the value is no longer valid JSON: line %d: %v", line, mistake)
		}
	case "yaml":
		if _, err := parseYAML(value); err != nil {
			return "the value is no longer valid YAML: " + strings.NewReplacer("yaml: ", "", "unmarshal errors:\n  ", "", "\n ", ";").Replace(err.Error())
		}
	}
	return ""
}

// parseYAML reads all documents, and reports whether one is a mapping or a list.
func parseYAML(text []byte) (structured bool, err error) {
	for documents := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var document any // unlike a yaml.Node, it reveals duplicate keys
		if err := documents.Decode(&document); errors.Is(err, io.EOF) {
			return structured, nil
		} else if err != nil {
			return false, err
		}
		switch document.(type) {
		case map[string]any, map[any]any, []any:
			structured = true
		}
	}
}
