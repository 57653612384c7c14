// SPDX-License-Identifier: Apache-2.0

package kube

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
)

// [Decode] makes the values that kube-apiserver stores readable, for
// cleatctl get --decode and the web page.
//
// A stored object is "k8s\x00" and a protobuf envelope, which holds its API version, its
// kind and its protobuf encoding. Field names come from schema.txt, which
// test/kubernetes/schema generates from k8s.io/api; no Kubernetes code is linked.
//
// No field of an object is dropped: one that the schema lacks, or that does not match its
// type, appears under its number, as "#12". All functions may be called concurrently.

// Value is a decoded value.
type Value struct {
	APIVersion, Kind string // as stored, so untrusted; empty if unreadable
	JSON             []byte // the object in Kubernetes' JSON encoding; nil if encrypted or corrupt
	Note             string // one printable line on why JSON is nil or has numbered fields
}

// Decode reports false if value is neither a Kubernetes protobuf object nor encrypted by
// kube-apiserver. Its time and memory are linear in the size of value.
func Decode(value []byte) (Value, bool) {
	if rest, ok := bytes.CutPrefix(value, []byte("k8s:enc:")); ok {
		return Value{Note: encryptionNote(rest)}, true
	}
	rest, ok := bytes.CutPrefix(value, []byte("k8s\x00"))
	if !ok {
		return Value{}, false
	}
	envelope, complete := parse(rest)
	typeMeta, _ := parse(envelope.first(1).bytes) // without it, the kind is empty
	v := Value{APIVersion: string(typeMeta.first(1).bytes), Kind: string(typeMeta.first(2).bytes)}
	raw := envelope.first(2).bytes
	switch {
	case !complete || v.Kind == "" || raw == nil:
		v.Note = "corrupt: the protobuf envelope is truncated or invalid"
	case string(envelope.first(4).bytes) == "application/json" && isJSON(raw):
		v.JSON = bytes.Clone(raw)
	default:
		v.JSON, v.Note = decodeObject(v.APIVersion, v.Kind, raw)
	}
	return v, true
}

func decodeObject(apiVersion, kind string, raw []byte) (text []byte, note string) {
	fields, ok := parse(raw)
	if !ok {
		return nil, "corrupt: the object is not valid protobuf"
	}
	d := decoder{schema: loadSchema()}
	message, known := d.kinds[[2]string{apiVersion, kind}]
	if !known {
		message = anyObject
	}
	text = appendJSON(nil, append(object{{"apiVersion", apiVersion}, {"kind", kind}}, d.message(message, fields, 0)...))
	switch {
	case !known:
		note = "unknown kind: fields are shown by number"
	case d.mismatched:
		note = "possibly corrupt: fields that do not match their type are shown by number"
	case d.unknown:
		note = "unknown fields are shown by number"
	}
	return text, note
}

// encryptionNote describes PROVIDER:VERSION:NAME:CIPHERTEXT.
func encryptionNote(value []byte) string {
	const maxPrefix = 512
	parts := strings.SplitN(string(value[:min(len(value), maxPrefix)]), ":", 4)
	if len(parts) < 4 || !isPrintable(parts[0], "") || !isPrintable(parts[1], "") {
		return "encrypted by kube-apiserver with an unknown provider"
	}
	if parts[0] == "kms" {
		return fmt.Sprintf("encrypted by kube-apiserver with provider kms %s, plugin %q", parts[1], parts[2])
	}
	return fmt.Sprintf("encrypted by kube-apiserver with provider %s, key %q", parts[0], parts[2])
}

// object is a JSON object that keeps the order of its properties.
type object []property

type property struct {
	name  string
	value any // object, []any, or a scalar of encoding/json
}

func appendJSON(out []byte, value any) []byte {
	switch v := value.(type) {
	case object:
		out = append(out, '{')
		for _, p := range v {
			out = append(appendJSON(out, p.name), ':')
			out = append(appendJSON(out, p.value), ',')
		}
		return append(bytes.TrimSuffix(out, []byte(",")), '}')
	case []any:
		out = append(out, '[')
		for _, element := range v {
			out = append(appendJSON(out, element), ',')
		}
		return append(bytes.TrimSuffix(out, []byte(",")), ']')
	}
	text, _ := json.Marshal(value) // scalars cannot fail
	return append(out, text...)
}

func isJSON(text []byte) bool {
	_, err := parseJSON(text)
	return err == nil
}
