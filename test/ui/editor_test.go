// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
	"fmt"
	"strings"
	"testing"
)

func TestEditor_ChangesOnlyWhatWasTyped(t *testing.T) {
	m := startMember(t, "one")
	b := m.open("--write")
	for i, c := range []struct{ value, typed, want string }{
		{"\ufeffa\r\nb\r\n", "c\nd", "\ufeffa\r\nb\r\nc\r\nd"},
		{"a\r\nb\nc\r", "", "a\r\nb\nc\r"},
		{"a\r\nb\n", "c\n", "a\r\nb\nc\n"},
		{"\\x0d\n\u00a0\t\u2028 \n\n", "", "\\x0d\n\u00a0\t\u2028 \n\n"},
		{"a\u00a0 ", "b", "a\u00a0 b"},
		{"a", "b\n", "ab\n"},
		{"a:\n  b: 1 ", "\nc: 2\n", "a:\n  b: 1 \nc: 2\n"},
		{`{"a": [`, "\n1]}", "{\"a\": [\n1]}"},
		{"👨\u200d👩 e\u0301\\\r\n", "😀", "👨\u200d👩 e\u0301\\\r\n😀"},
		{strings.Repeat("café ", 20000), "!", strings.Repeat("café ", 20000) + "!"},
		{"a\r\nb", "\n", "a\r\nb\r\n"},
		{"a\r\n", `printf '\x41'`, "a\r\nprintf '\\x41'"},
		{"\ufeffa", `\x41`, "\ufeffa\\x41"},
		{"\ufeff\x00\r\n", `\x41` + "\n", "\ufeff\x00\r\nA\r\n"},
		{"\xff\xfea\x00", "\n", "\xff\xfea\x00\n"},
	} {
		key := fmt.Sprint(i)
		m.put(key, c.value)
		b.visit("keys?key=" + key)
		b.click("Edit")
		b.extend(c.typed)
		b.click("Save")
		b.sees("[role=status]", "Saved")
		m.holds(key, key+"="+c.want)
	}
}

func TestEditor_CreatesWhatWasTyped(t *testing.T) {
	const pem = "-----BEGIN X-----\n  AAAA\n-----END X-----\n"
	m := startMember(t, "one")
	b := m.open("--write")
	for key, c := range map[string]struct {
		typed, pasted string
		escapes       bool
		want          string
	}{
		"lines":   {typed: "line1\nline2\n", want: "line1\nline2\n"},
		"a.yaml":  {typed: "a:\n  b: 1\nc:\n  - 2\n", want: "a:\n  b: 1\nc:\n  - 2\n"},
		"pem":     {pasted: pem, want: pem},
		"marked":  {pasted: "\ufeffa", want: "\ufeffa"},
		"literal": {typed: `a\x00b`, want: `a\x00b`},
		"byte":    {typed: `a\x00b\x0d` + "\n", escapes: true, want: "a\x00b\r\n"},
	} {
		b.visit("keys?key=" + key)
		b.click("Create")
		b.extend(c.typed)
		if c.pasted != "" {
			b.paste(c.pasted)
		}
		if c.escapes {
			b.click(`\xNN stands for a byte`)
		}
		b.click("Save")
		b.sees("[role=status]", "Saved")
		m.holds(key, key+"="+c.want)
	}
}

func TestEditor_BackspaceDeletesOneSpace(t *testing.T) {
	m := startMember(t, "one")
	b := m.open("--write")
	b.visit("keys?key=a.yaml")
	b.click("Create")
	b.extend("a:\n    ")
	b.press("Backspace")
	b.extend("b: 1")
	b.click("Save")
	b.sees("[role=status]", "Saved")
	m.holds("a.yaml", "a.yaml=a:\n   b: 1")
}

func TestEditor_FormatsOnlyTheLayout(t *testing.T) {
	m := startMember(t, "one")
	b := m.open("--write")
	for i, c := range [][2]string{
		{`{"b":12345678901234567890,"1":1.10,"b":"\u00e9 {,","e":[ ]}`, "{\n  \"b\": 12345678901234567890,\n  \"1\": 1.10,\n  \"b\": \"\\u00e9 {,\",\n  \"e\": []\n}"},
		{"\ufeff[1]\r\n", "\ufeff[\r\n  1\r\n]\r\n"},
		{"# top\na:   0x1F   # why\n\nb:\n      - 12345678901234567890123\n---\nc:   \"\\u00e9\"\n", "# top\na: 0x1F # why\n\nb:\n  - 12345678901234567890123\n---\nc: \"\\u00e9\"\n"},
		{"t:   !!timestamp 2001-12-14T21:59:43-05:00\non: yes\n", "t: !!timestamp 2001-12-14T21:59:43-05:00\non: yes\n"},
		{"a:   \"x\\u0085\\n\\\n      y\"\n", "a: \"x\\u0085\\n\\\n  y\"\n"},
	} {
		key := fmt.Sprint(i)
		m.put(key, c[0])
		b.visit("keys?key=" + key)
		b.click("Edit")
		b.click("Format")
		b.until(`document.querySelector(".editor").shadowRoot.querySelector(".cm-line span[class]")`) // highlighted
		b.click("Save")
		b.sees("[role=status]", "Saved")
		m.holds(key, key+"="+c[1])
	}
}

// Go and Python read {b:} as the key "b:".
func TestEditor_RefusesAFormatThatChangesMoreThanTheLayout(t *testing.T) {
	m := startMember(t, "one")
	b := m.open("--write")
	for i, value := range []string{"a:   {{ .Values.x }}\n", "a:   {b: }\n", "a:   |2\n   \n"} {
		key := fmt.Sprint(i, ".yaml")
		m.put(key, value)
		b.visit("keys?key=" + key)
		b.click("Edit")
		b.click("Format")
		b.until(`document.querySelector(".editor").value === %s`, value)
		b.sees("[role=alert]", "Not formatted")
	}
}

func TestEditor_WarnsBeforeItBreaksTheSyntax(t *testing.T) {
	m := startMember(t, "one")
	m.put("/j", `{"a":1}`)
	m.put("/y", "a: 1\nb: 2\n")
	b := m.open("--write")
	b.visit("keys?key=/j")
	b.click("Edit")
	b.enter(".editor", "{\n\"a\" 2\n}")
	b.click("Format")
	b.sees("[role=alert]", "Not formatted")
	b.click("Save")
	b.sees("[role=status]", "no longer valid JSON: line 2")
	b.until(`document.querySelector(".editor").shadowRoot.querySelector(".cm-activeLineGutter").textContent === "2"`)
	m.holds("/j", `/j={"a":1}`)
	b.choose("Save anyway")
	b.sees("[role=status]", "Saved")
	m.holds("/j", "/j={\n\"a\" 2\n}")

	b.visit("edit?prefix=/")
	b.enter(".editor", "keys:\n  y: 'a: [1'\n")
	b.click("Review changes")
	b.sees("main", "/y: the value is no longer valid YAML", "Apply anyway")
}

func TestEditor_ReplacesTheValue(t *testing.T) {
	m := startMember(t, "one")
	m.put("/shop/motd", "first")
	b := m.open("--write")
	b.visit("keys?key=/shop/motd")
	b.click("Edit")
	b.sees(".card:has(.editor) h2", "/shop/motd")
	b.lacks("pre", "first")
	b.lacks("button", "Delete")

	b.enter(".editor", "mine")
	b.click("Cancel")
	b.choose("Discard")
	b.sees(":focus pre", "first")
	b.until(`!document.querySelector(".editor")`)
}
