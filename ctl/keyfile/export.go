// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"encoding/base64"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// isExport also holds for an export with a mistake, or for the beginning of one. Its fields must
// not become keys, and its keys must not be pruned.
func isExport(root *yaml.Node) bool {
	if root.Kind != yaml.MappingNode {
		return false
	}
	for pair := range slices.Chunk(root.Content, 2) {
		if name := pair[0].Value; name == "keys" || name == "prefix" || name == "cluster" && clusterID.MatchString(pair[1].Value) {
			return true
		}
	}
	return false
}

var clusterID = regexp.MustCompile(`^([0-9a-f]{12,16}|any)$`)

func parseExport(root *yaml.Node, text []byte) (*File, error) {
	if root.Kind != yaml.MappingNode {
		return nil, ErrorAt(root.Line, `expected the fields "prefix" and "keys", as cleatctl export writes them`)
	}
	p := parser{fields: map[string]bool{}}
	for pair := range slices.Chunk(root.Content, 2) {
		if err := p.field(pair[0], pair[1]); err != nil {
			return nil, err
		}
	}
	switch last := lineAt(text, len(text)-1); {
	case !p.fields["keys"]:
		return nil, ErrorAt(last, `the field "keys" is missing`)
	case p.fields["end"] && (isJSON(text) || root.Content[len(root.Content)-2].Value != "keys"): // tools may sort the fields
	case p.fields["end"] || p.fields["revision"] || p.fields["cluster"] && !isJSON(text): // truncated JSON is invalid
		return nil, ErrorAt(last, `the file seems truncated: with "cluster" or "revision", its last field must be "end: true"`)
	case p.blank != 0:
		return nil, wrongFieldAt(p.blank, needsEntries)
	}
	return p.finish(), nil
}

// parser builds a file from the nodes of an export, in either syntax.
type parser struct {
	builder
	fields map[string]bool
	blank  int // the line of a "keys" with nothing below it, as in a truncated file
}

const needsEntries = `"keys" needs indented lines of the form "name: value", or {} for none`

const afterEnd = `this follows "end: true", which closes an export: move it up, and indent it below "keys"`

// appendedText matches an export up to the first character that follows its end, except in comments.
var appendedText = regexp.MustCompile(`(?m)^keys:(?s:.*)^end:[ \t]+(?i:true)(?:\s*#.*$)*\s+[^\s#]`)

func (p *parser) field(name, value *yaml.Node) (err error) {
	if p.fields[name.Value] {
		return ErrorAt(name.Line, "duplicate field %q", name.Value)
	}
	p.fields[name.Value] = true
	switch name.Value {
	case "keys", "base64_keys":
		return p.entries(value, name.Value != "keys")
	case "prefix":
		p.file.HasPrefix = true
		p.file.Prefix, err = Text(value)
	case "cluster":
		p.file.Cluster, err = strconv.ParseUint(value.Value, 16, 64)
		if err != nil && value.Value != "any" {
			return wrongFieldAt(value.Line, `cluster %.40q is neither a hexadecimal ID nor "any"`, value.Value)
		}
		return nil
	case "revision":
		p.file.Revision, err = strconv.ParseInt(value.Value, 10, 64)
		if err != nil || p.file.Revision < 1 {
			return wrongFieldAt(value.Line, "revision %.40q is not a positive number", value.Value)
		}
	case "end":
		if !strings.EqualFold(value.Value, "true") {
			return ErrorAt(name.Line, `expected "end: true", with all keys above it`)
		}
	default:
		if p.fields["keys"] && p.fields["end"] {
			return ErrorAt(name.Line, afterEnd)
		}
		return wrongFieldAt(name.Line, `unknown field %.80q: the fields are prefix, cluster, revision, keys and end; indent keys below "keys"`, name.Value)
	}
	return err
}

func (p *parser) entries(keys *yaml.Node, encoded bool) error {
	if keys.Tag == "!!null" && keys.Kind == yaml.ScalarNode {
		p.blank = keys.Line
		return nil
	}
	if keys.Kind != yaml.MappingNode {
		return wrongFieldAt(keys.Line, needsEntries)
	}
	for pair := range slices.Chunk(keys.Content, 2) {
		name, err := Text(pair[0])
		if err == nil && encoded {
			name, err = DecodeBase64(pair[0])
		}
		if err != nil {
			return err
		}
		value, err := Text(pair[1])
		if err == nil {
			err = p.add(name, value, pair[0].Line)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

const unsupportedTag = "unsupported tag: quote text that begins with !"

// The tags of scalars that the decoders leave to Text.
const (
	nullTag       = "null" // JSON's
	foldedListTag = "list" // list items that YAML has joined to an unquoted value
)

// IsNull reports whether a node is JSON's null, or unquoted text that YAML reads as null.
func IsNull(n *yaml.Node) bool {
	return n.Kind == yaml.ScalarNode && (n.Tag == nullTag || n.Tag == "!!null")
}

// Text returns the bytes of a scalar, or of {"base64": ...}. It refuses the syntax with which YAML
// would drop a part of an unquoted value, such as a password that begins with &, ! or #.
func Text(n *yaml.Node) (string, error) {
	switch {
	case n.Kind == yaml.AliasNode || n.Anchor != "":
		return "", ErrorAt(n.Line, noAliases)
	case n.Kind == yaml.MappingNode && n.Style == yaml.FlowStyle && len(n.Content) == 2 && n.Content[0].Value == "base64" && n.Content[1].Tag == "!!str":
		return DecodeBase64(n.Content[1])
	case n.Kind != yaml.ScalarNode:
		return "", ErrorAt(n.Line, "a value is text, not a list or mapping: quote it, or write nested keys as parent/child")
	case n.Tag == nullTag:
		return "", ErrorAt(n.Line, `null is not a value: write "" for an empty one, or remove the key`)
	case n.Tag == foldedListTag:
		return "", ErrorAt(n.Line, "a list follows the value: remove one of them, or write | before text of several lines")
	case n.Tag == "!!binary":
		return DecodeBase64(n)
	case n.Style&yaml.TaggedStyle != 0 && n.Tag != "!!str":
		return "", ErrorAt(n.Line, unsupportedTag)
	case n.Style == 0 && n.Value == "":
		return "", ErrorAt(n.Line, `the value is missing: write "" for an empty one, and quote text that begins with #`)
	}
	return n.Value, nil
}

// DecodeBase64 returns the bytes that a scalar has in base64.
func DecodeBase64(n *yaml.Node) (string, error) {
	data, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(n.Value), ""))
	if err != nil {
		return "", ErrorAt(n.Line, "%v", err)
	}
	return string(data), nil
}

func encodeBase64(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }
