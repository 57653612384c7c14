// SPDX-License-Identifier: Apache-2.0

package keyfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

// JSON returns the file as JSON. A value that is not UTF-8 is an object {"base64": ...},
// and such a name is encoded and listed in "base64_keys".
func (f *File) JSON() []byte {
	document := struct {
		Prefix     any            `json:"prefix,omitempty"`
		Cluster    string         `json:"cluster,omitempty"`
		Revision   int64          `json:"revision,omitempty"`
		Keys       map[string]any `json:"keys"`
		Base64Keys map[string]any `json:"base64_keys,omitempty"`
		End        bool           `json:"end,omitempty"`
	}{Revision: f.Revision, Keys: map[string]any{}, Base64Keys: map[string]any{}, End: f.hasOrigin()}
	if f.HasPrefix {
		document.Prefix = JSONValue(f.Prefix)
	}
	if f.Cluster != 0 {
		document.Cluster = fmt.Sprintf("%x", f.Cluster)
	}
	for _, entry := range f.Entries {
		if value := JSONValue(string(entry.Value)); utf8.ValidString(entry.Name) {
			document.Keys[entry.Name] = value
		} else {
			document.Base64Keys[encodeBase64(entry.Name)] = value
		}
	}
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", "  ")
	_ = encoder.Encode(document) // strings and maps always encode
	return out.Bytes()
}

// JSONValue returns any bytes as a value that JSON can encode and [Text] reads.
func JSONValue(text string) any {
	if utf8.ValidString(text) {
		return text
	}
	return map[string]string{"base64": encodeBase64(text)}
}

// decodeJSON returns nodes, which unlike a map keep duplicates and line numbers.
func decodeJSON(data []byte) (*yaml.Node, error) {
	// Only Unmarshal reports exact offsets and limits the depth.
	if syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(data, new(struct{}))); ok {
		return nil, ErrorAt(lineAt(data, int(syntax.Offset)-1), "invalid JSON: %v", syntax)
	}
	r := jsonReader{decoder: json.NewDecoder(bytes.NewReader(data)), data: data, line: 1}
	r.decoder.UseNumber()
	return r.node()
}

type jsonReader struct {
	decoder *json.Decoder
	data    []byte
	offset  int64
	line    int // at offset
}

func (r *jsonReader) node() (*yaml.Node, error) {
	token, err := r.decoder.Token()
	if err != nil {
		return nil, ErrorAt(r.line, "invalid JSON: %v", err)
	}
	raw := r.data[r.offset:r.decoder.InputOffset()]
	r.offset, r.line = r.decoder.InputOffset(), r.line+bytes.Count(raw, []byte("\n"))
	tag := ""
	switch token {
	case nil:
		tag, token = nullTag, "null"
	case json.Delim('['):
		return r.collection(yaml.SequenceNode)
	case json.Delim('{'):
		return r.collection(yaml.MappingNode)
	}
	if _, ok := token.(string); ok && tag == "" {
		tag = "!!str"
	}
	text := fmt.Sprint(token)
	if n := strings.Count(text, "\ufffd"); n > 0 && n > bytes.Count(raw, []byte("\ufffd"))+bytes.Count(bytes.ToLower(raw), []byte(`\ufffd`)) {
		return nil, ErrorAt(r.line, `unpaired surrogate: write binary data as {"base64": "..."}`)
	}
	return &yaml.Node{Kind: yaml.ScalarNode, Style: yaml.DoubleQuotedStyle, Tag: tag, Value: text, Line: r.line}, nil
}

func (r *jsonReader) collection(kind yaml.Kind) (*yaml.Node, error) {
	n := &yaml.Node{Kind: kind, Style: yaml.FlowStyle, Line: r.line}
	for r.decoder.More() {
		child, err := r.node()
		if err != nil {
			return nil, err
		}
		n.Content = append(n.Content, child)
	}
	_, err := r.decoder.Token()
	return n, err
}
