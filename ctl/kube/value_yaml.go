// SPDX-License-Identifier: Apache-2.0

package kube

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"unicode/utf8"

	"github.com/cleatd/cleat/ctl/keyfile"
)

// maxJSONDepth keeps the size of indented output linear.
const maxJSONDepth = 200

// YAML converts a JSON document to YAML in kubectl's style. It keeps the order of keys and
// the digits of numbers, and escapes every character that is not printable, which YAML
// libraries do not. It fails if the JSON is invalid or nested deeper than 200 levels.
func YAML(json []byte) ([]byte, error) {
	value, err := parseJSON(json)
	if err != nil {
		return nil, err
	}
	return appendYAML(nil, value, ""), nil
}

func parseJSON(text []byte) (any, error) {
	if !json.Valid(text) || !utf8.Valid(text) {
		return nil, errors.New("invalid JSON")
	}
	tokens := json.NewDecoder(bytes.NewReader(text))
	tokens.UseNumber()
	return readJSON(tokens, 0)
}

func readJSON(tokens *json.Decoder, depth int) (any, error) {
	first, err := tokens.Token()
	if _, nested := first.(json.Delim); !nested {
		return first, err
	}
	if depth == maxJSONDepth {
		return nil, fmt.Errorf("JSON is nested deeper than %d levels", maxJSONDepth)
	}
	var list []any
	for tokens.More() {
		value, err := readJSON(tokens, depth+1)
		if err != nil {
			return nil, err
		}
		list = append(list, value)
	}
	if _, err := tokens.Token(); err != nil || first == json.Delim('[') {
		return list, err
	}
	o := make(object, len(list)/2)
	for i := range o {
		o[i] = property{list[2*i].(string), list[2*i+1]}
	}
	return o, nil
}

// appendYAML continues the current line, indents further lines, and ends with a newline.
func appendYAML(out []byte, value any, indent string) []byte {
	if o, _ := value.(object); len(o) > 0 {
		for _, p := range o {
			out = appendProperty(appendIndent(out, indent), p, indent)
		}
		return out
	}
	if list, _ := value.([]any); len(list) > 0 {
		for _, element := range list {
			out = appendYAML(append(appendIndent(out, indent), "- "...), element, indent+"  ")
		}
		return out
	}
	if text, ok := value.(string); ok {
		return append(append(out, scalar(text, indent)...), '\n')
	}
	return append(appendJSON(out, value), '\n')
}

// appendIndent indents only at the start of a line.
func appendIndent(out []byte, indent string) []byte {
	if bytes.HasSuffix(out, []byte("\n")) {
		return append(out, indent...)
	}
	return out
}

func appendProperty(out []byte, p property, indent string) []byte {
	out = append(out, keyfile.YAMLKey(p.name, indent)...)
	if list, _ := p.value.([]any); len(list) > 0 {
		return appendYAML(append(out, ":\n"...), list, indent)
	}
	if o, _ := p.value.(object); len(o) > 0 {
		return appendYAML(append(out, ":\n"...), o, indent+"  ")
	}
	return appendYAML(append(out, ": "...), p.value, indent+"  ")
}

// unquoted matches the strings that kubectl does not quote although an export does: flags,
// quantities, IPv4 addresses and UUIDs. No version of YAML reads them as another type.
var unquoted = regexp.MustCompile(
	`^(--[A-Za-z/]([: ]?[\w./@=,+()-])*|\d+(m|[KMGT]i)|(\d+\.){3}[\d/]+|[\da-f]{8}(-[\da-f]+){4})$`)

func scalar(text, indent string) string {
	if unquoted.MatchString(text) {
		return text
	}
	return keyfile.YAMLValue(text, cmp.Or(indent, "  ")) // a document that is only a string has no indent
}
