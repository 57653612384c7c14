// SPDX-License-Identifier: Apache-2.0

package kubevalue

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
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
		return appendText(out, text, indent)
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
	const maxImplicitKey = 1024 // YAML's limit
	key := quote(p.name)
	if len(key) >= maxImplicitKey {
		key = "? " + key + "\n" + indent
	}
	out = append(out, key...)
	if list, _ := p.value.([]any); len(list) > 0 {
		return appendYAML(append(out, ":\n"...), list, indent)
	}
	if o, _ := p.value.(object); len(o) > 0 {
		return appendYAML(append(out, ":\n"...), o, indent+"  ")
	}
	return appendYAML(append(out, ": "...), p.value, indent+"  ")
}

// appendText writes several lines as a literal block, unless whitespace at either end would
// be ambiguous there.
func appendText(out []byte, text, indent string) []byte {
	body, terminated := strings.CutSuffix(text, "\n")
	if indent == "" || !strings.Contains(body, "\n") || body != strings.TrimSpace(body) || !isPrintable(body, "\t\n") {
		return append(append(out, quote(text)...), '\n')
	}
	out = append(out, '|')
	if !terminated {
		out = append(out, '-')
	}
	for line := range strings.SplitSeq(body, "\n") {
		out = append(out, '\n')
		if line != "" {
			out = append(append(out, indent...), line...)
		}
	}
	return append(out, '\n')
}

var (
	// plain matches text without YAML syntax. Text that starts with a digit might be a number
	// or a date, except for quantities, IPv4 addresses and UUIDs.
	plain = regexp.MustCompile(`^((--)?[A-Za-z/]([: ]?[\w./@=,+()-])*|\d+(m|[KMGT]i)|(\d+\.){3}[\d/]+|[\da-f]{8}(-[\da-f]+){4})$`)
	// keyword matches what YAML 1.1 or 1.2 reads as a boolean or null.
	keyword = regexp.MustCompile(`^(?i:y|n|yes|no|on|off|true|false|null)$`)
)

// quote relies on Go's escapes of valid UTF-8 being a subset of YAML's.
func quote(text string) string {
	if plain.MatchString(text) && !keyword.MatchString(text) {
		return text
	}
	return strconv.Quote(text)
}
