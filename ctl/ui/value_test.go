// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"slices"
	"strings"
	"testing"
)

func TestPresent_OffersTheFormatsThatSuit(t *testing.T) {
	for value, want := range map[string]string{
		"":        "Text Hex",
		"12":      "Text Hex",
		`{"a":1}`: "JSON YAML Text Hex",
		`{"a":`:   "Text Hex",
		"\xff":    "Hex",
		"k8s\x00\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x05\x0a\x03\x0a\x01a": "YAML JSON Hex",
		strings.Repeat("[", 5000) + strings.Repeat("]", 5000):           "Text Hex",
	} {
		var names []string
		for _, f := range present([]byte(value)).formats {
			names = append(names, f.Name)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("%.20q: got %s, want %s", value, got, want)
		}
	}
}

func TestPresent_SaysWhenItShortens(t *testing.T) {
	for _, f := range present([]byte(strings.Repeat("a", 2*maxShownBytes))).formats {
		if len(f.Text) > maxShownBytes+100 || !strings.HasSuffix(f.Text, "the rest.") {
			t.Errorf("%s has %d bytes", f.Name, len(f.Text))
		}
	}
}

func TestDifference_ShowsEveryChange(t *testing.T) {
	for _, c := range [][3]string{
		{`{"a":1,"b":2}`, `{"a":1,"b":3}`, `+   "b": 3`},
		{`{"a":1}`, `{"a": 1}`, `+ {"a": 1}`},
		{"a\n", "a\r\n", `+ a\x0d`},
		{"a\n", "a", `\ the final newline is removed`},
		{"", "a\n", `\ a final newline is added`},
		{`{"a":1}`, "{\"a\":2}\n", `\ a final newline is added`},
		{`{"a":1}`, `{"a":2} `, `+ {"a":2} `},
		{"a b", "a\u00a0b", `+ a\xc2\xa0b`},
		{"a\r", `a\x0d`, `+ a\x5cx0d`},
	} {
		if got := difference([]byte(c[0]), []byte(c[1])); !slices.Contains(got, c[2]) {
			t.Errorf("%q to %q: got %q, want a line %q", c[0], c[1], got, c[2])
		}
	}
}
