// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"bytes"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestTrim_RemovesOnlyWhatTheEditorAdded(t *testing.T) {
	for _, c := range []struct{ original, saved, want string }{
		{"a", "b\n", "b"},
		{"a", "b\n\n", "b\n"},
		{"a\n", "\ufeffb\r\nc\r\n", "b\nc\n"},
		{"a", "\xff\xfeb\x00\r\x00\n\x00", "b"},
		{"\ufeffa\r\nb", "\ufeffa\r\nc\r\n", "\ufeffa\r\nc"},
		{"a\r", "b\r\n", "b\r"},
	} {
		if got := TrimEdit([]byte(c.original), []byte(c.saved)); string(got) != c.want {
			t.Errorf("%q: got %q", c, got)
		}
	}
}

func TestWarning_NamesTheLineThatBreaksTheSyntax(t *testing.T) {
	for _, c := range []struct{ original, value, want string }{
		{`{"a":1}`, "{\n\"a\":1,\n}", "JSON: line 3:"},
		{"\ufeff[1]\r\n", "\ufeff[1\r\n", "JSON: line 1:"},
		{`{"a":1}`, "", "JSON: line 1:"},
		{`{"a":1}`, "a: 1", "JSON: line 1:"},
		{"\ufeff[1]", "\ufeff[1e999]", ""},
		{"a: 1\nb: 2\n", "a: 1\n b: 2\n", "YAML: line 2:"},
		{"a: 1\nb: 2\n", "a: 1\na: 2\n", "YAML: line 2:"},
		{"- 1\n- 2\n", "- 1\n---\na: b: c\n", "YAML: line 3:"},
		{"a: 1\nb: 2\n", "a: !secret x # why\n", ""},
		{"a: 1\nb: 2\n", "a: 1\nb: {{ x }}\n", "YAML: line 2:"},
		{"12", "twelve", ""},
		{"plain", "a: b: c", ""},
		{"[section]\na=1\n", "[section\n", ""},
		{"", "{", ""},
	} {
		if got := EditWarning("k", []byte(c.original), []byte(c.value)); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%q: got %q", c, got)
		}
	}
}

func TestSyntax_NeedsTheNameForDoubtfulYAML(t *testing.T) {
	for _, c := range []struct{ key, value, want string }{
		{"k", "note: hi", ""},
		{"k", "note: hi\r\n", ""},
		{"k.yaml", "note: hi", "yaml"},
		{"k.yml", "note: hi\n", "yaml"},
		{"k", "a:\n  b: 1", "yaml"},
		{"k", "{\n\"a\": 1,\n}", ""},
		{"k", " {}", "json"},
		{"k.yaml", "{}", "yaml"},
	} {
		if got := EditSyntax(c.key, []byte(c.value)); got != c.want {
			t.Errorf("%q: got %q", c, got)
		}
	}
}

// The page asks for the syntax of the shown value every second.
func TestSyntax_NeedsLinearMemoryForRepeatedKeys(t *testing.T) {
	const lines = 1000
	log := []byte(strings.Repeat("INFO: started\n", lines))
	if n := testing.AllocsPerRun(1, func() { EditSyntax("k", log) }); n > 50*lines {
		t.Errorf("%v allocations for %d lines", n, lines)
	}
}

func FuzzTrimAndWarning(f *testing.F) {
	for _, seed := range []string{"", "a\r\nb\n", "\ufeff{}\r\n", "a: &x [1]\nb: *x", "a\r"} {
		f.Add([]byte(seed), []byte("{"))
	}
	f.Fuzz(func(t *testing.T, original, saved []byte) {
		isText := utf8.Valid(original) && bytes.IndexByte(original, 0) < 0
		if isText && (!bytes.Equal(TrimEdit(original, original), original) || EditWarning("k", original, original) != "") {
			t.Error("a value that was not edited changes, or causes a warning")
		}
		EditWarning("k", original, TrimEdit(original, saved))
	})
}
