// SPDX-License-Identifier: Apache-2.0

package kube

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
)

// sized encodes a length-delimited field.
func sized(number protowire.Number, parts ...string) string {
	return string(protowire.AppendString(protowire.AppendTag(nil, number, protowire.BytesType), strings.Join(parts, "")))
}

func varint(number protowire.Number, v int64) string {
	return string(protowire.AppendVarint(protowire.AppendTag(nil, number, protowire.VarintType), uint64(v)))
}

func stored(kind string, parts ...string) string {
	return "k8s\x00" + sized(1, sized(1, "v1"), sized(2, kind)) + sized(2, parts...)
}

// In examples, json is what follows the kind, and note a part of the note.
var examples = []struct{ name, value, json, note string }{
	{"zero values are omitted", stored("Pod", sized(1, sized(1, "web"), sized(2), varint(7, 0), sized(8))), `"metadata":{"name":"web"}`, ""},
	{"a pointer to zero stays", stored("Pod", sized(2, varint(4, 0), varint(25, -1))), `"spec":{"terminationGracePeriodSeconds":0,"priority":-1}`, ""},
	{"time", stored("Pod", sized(1, sized(8, varint(1, 86400)))), `"metadata":{"creationTimestamp":"1970-01-02T00:00:00Z"}`, ""},
	{"managed fields", stored("Pod", sized(1, sized(17, sized(7, sized(1, `{"f:a":{}}`))))), `"metadata":{"managedFields":[{"fieldsV1":{"f:a":{}}}]}`, ""},
	{"quantity", stored("Node", sized(3, sized(1, sized(1, "cpu"), sized(2, sized(1, "2"))))), `"status":{"capacity":{"cpu":"2"}}`, ""},
	{"named port", stored("Service", sized(2, sized(1, sized(4, varint(1, 1), sized(3, "http"))))), `"spec":{"ports":[{"targetPort":"http"}]}`, ""},
	{"bytes", stored("Secret", sized(2, sized(1, "k"), sized(2, "\xff"))), `"data":{"k":"/w=="}`, ""},
	{"map entry without a value", stored("Secret", sized(2, sized(1, "k"))), `"data":{"k":""}`, ""},
	{"unknown fields", stored("Pod", varint(90, 1), sized(91, sized(1, "a")), varint(90, 2)), `"#90":[1,2],"#91":{"#1":"a"}`, "unknown fields"},
	{"unknown inlined field", stored("Pod", sized(2, sized(1, sized(2, varint(90, 1)), varint(90, 2)))), `"spec":{"volumes":[{"VolumeSource#90":1,"#90":2}]}`, "unknown fields"},
	{"unknown kind", stored("New", sized(1, sized(1, "a")), sized(2, "text")), `"metadata":{"name":"a"},"#2":"text"`, "unknown kind"},
	{"wrong wire type", stored("Pod", varint(1, 5)), `"#1":5`, "possibly corrupt"},
	{"invalid UTF-8", stored("Secret", sized(3, "\xff")), `"#3":{"base64":"/w=="}`, "possibly corrupt"},
	{"duplicate field", stored("Secret", sized(3, "a"), sized(3, "b")), `"#3":["a","b"]`, "possibly corrupt"},
	{"extra field in a time", stored("Pod", sized(1, sized(8, varint(3, 1)))), `"metadata":{"#8":{"#3":1}}`, "possibly corrupt"},
	{"JSON in the envelope", stored("X", `{"apiVersion":"v1","kind":"X","a":1}`) + sized(4, "application/json"), `"a":1`, ""},
	{"invalid object", stored("Pod", "\xff"), "", "corrupt: the object"},
	{"aescbc", "k8s:enc:aescbc:v1:key\x1b:\xff:", "", `provider aescbc, key "key\x1b"`},
	{"kms", "k8s:enc:kms:v2:vault:\xff", "", `provider kms v2, plugin "vault"`},
	{"no provider", "k8s:enc:\xff", "", "unknown provider"},
}

func TestDecode(t *testing.T) {
	for _, c := range examples {
		got, ok := Decode([]byte(c.value))
		if c.json != "" {
			c.json = `{"apiVersion":"v1","kind":"` + got.Kind + `",` + c.json + "}"
		}
		if !ok || string(got.JSON) != c.json || !strings.Contains(got.Note, c.note) || c.note == "" && got.Note != "" {
			t.Errorf("%s: got %s, %v", c.name, got, ok)
		}
	}
}

func TestDecode_ReportsEveryTruncation(t *testing.T) {
	value := []byte(examples[0].value)
	for n := range value {
		if got, ok := Decode(value[:n]); ok != (n >= 4) || ok != strings.HasPrefix(got.Note, "corrupt") {
			t.Errorf("%d bytes: got %s, %v", n, got, ok)
		}
	}
}

func TestDecode_BoundsDepth(t *testing.T) {
	var nested string
	for range 1000 {
		nested = sized(9, nested)
	}
	got, _ := Decode([]byte(stored("Pod", nested)))
	if text := string(got.JSON); strings.Count(text, "#9") != maxDepth+1 || !strings.Contains(text, "base64") {
		t.Errorf("got %s", text)
	}
}

func TestSchema_DefinesEveryType(t *testing.T) {
	s, builtins := loadSchema(), strings.Fields("int bool string bytes time microtime quantity intorstring json")
	for name, message := range s.messages {
		for _, d := range message {
			typ := strings.TrimLeft(d.typ, "[]{}")
			if _, ok := s.messages[typ]; d.number < 1 || !ok && (d.name == "-" || !slices.Contains(builtins, typ)) {
				t.Errorf("%s: %+v", name, d)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, c := range examples {
		f.Add([]byte(c.value))
		envelope, _ := parse([]byte(c.value[4:]))
		f.Add(envelope.first(2).bytes)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, value := range []string{string(data), stored("Pod", string(data))} {
			got, ok := Decode([]byte(value))
			if !isPrintable(got.Note, "") || ok && !json.Valid(got.JSON) && (got.JSON != nil || got.Note == "") {
				t.Errorf("%q: got %q", value, got)
			}
		}
	})
}

func BenchmarkDecode(b *testing.B) {
	variable := sized(7, sized(1, "DATABASE_URL"), sized(2, "postgres://db/orders"))
	value := []byte(stored("Pod", sized(2, sized(2, strings.Repeat(variable, 100)))))
	b.SetBytes(int64(len(value)))
	for b.Loop() {
		Decode(value)
	}
}
