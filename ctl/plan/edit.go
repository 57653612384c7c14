// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/cleatd/cleat/internal/usertext"
)

// This file has the rules for a value that comes back from an editor. cleatctl edit and
// the web page share those about syntax.
//
// The invariant: a value that was not edited keeps its bytes, and causes no warning.

var byteOrderMark = []byte("\ufeff")

// TrimEdit removes what editors add on saving, unless the original had it: a byte order mark,
// CRLF and one final newline. The original must be text.
func TrimEdit(original, saved []byte) []byte {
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

// EditSyntax returns "json" or "yaml" for a valid mapping or list, and otherwise "". Scalars do
// not count, because nearly any text is one. Unless the key is named like a YAML file, neither
// does one line such as "note: hi", nor invalid JSON that happens to be valid YAML.
func EditSyntax(key string, value []byte) string {
	value = bytes.TrimPrefix(value, byteOrderMark)
	if !strings.HasSuffix(key, ".yaml") && !strings.HasSuffix(key, ".yml") {
		text := bytes.TrimSpace(value)
		bracketed := bytes.IndexAny(text, "{[") == 0
		if bracketed && json.Valid(value) {
			return "json"
		}
		if bracketed || !bytes.Contains(text, []byte("\n")) {
			return ""
		}
	}
	if structured, err := parseYAML(value); structured && err == nil {
		return "yaml"
	}
	return ""
}

// EditWarning says where a value breaks the syntax of its original, or is empty.
func EditWarning(key string, original, value []byte) string {
	value = bytes.TrimPrefix(value, byteOrderMark)
	switch EditSyntax(key, original) {
	case "json":
		if mistake, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(value, new(json.RawMessage))); ok {
			line := 1 + bytes.Count(value[:max(mistake.Offset-1, 0)], []byte("\n"))
			return fmt.Sprintf("the value is no longer valid JSON: line %d: %v", line, mistake)
		}
	case "yaml":
		if _, err := parseYAML(value); err != nil {
			return "the value is no longer valid YAML: " + strings.TrimPrefix(err.Error(), "yaml: ")
		}
	}
	return ""
}

// parseYAML reads all documents, and reports whether one is a mapping or a list.
func parseYAML(text []byte) (structured bool, err error) {
	for documents := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var document yaml.Node
		if err := documents.Decode(&document); errors.Is(err, io.EOF) {
			return structured, nil
		} else if err != nil {
			return false, err
		}
		if err := checkKeys(&document); err != nil {
			return false, err
		}
		structured = structured || slices.ContainsFunc(document.Content, isCollection)
	}
}

// checkKeys refuses the keys that the library would on decoding into a map. The library needs
// quadratic time for that, and quadratic memory for a log whose lines all begin with "INFO: ".
func checkKeys(node *yaml.Node) error {
	lines := map[string]int{}
	for i, child := range node.Content {
		if node.Kind == yaml.MappingNode && i%2 == 0 {
			if isCollection(child) {
				return fmt.Errorf("line %d: a key is a mapping or a list", child.Line)
			}
			if first, ok := lines[child.Value]; ok {
				return fmt.Errorf("line %d: the key %q is already in line %d", child.Line, child.Value, first)
			}
			lines[child.Value] = child.Line
		}
		if err := checkKeys(child); err != nil {
			return err
		}
	}
	return nil
}

func isCollection(node *yaml.Node) bool {
	return node.Kind == yaml.MappingNode || node.Kind == yaml.SequenceNode
}
