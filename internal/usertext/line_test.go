// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"strings"
	"testing"
	"unicode/utf8"
)

func TestLine_HasNoControlCharactersOrPasswords(t *testing.T) {
	for text, want := range map[string]string{
		"é \"a\\b\"\t…":                      "é \"a\\b\"\t…",
		"a\x1b[2J\r\nb\u2028\u202e\x9b":      `a\x1b[2J\r\nb\u2028\u202e\x9b`,
		`get "https://me:p@s/s#@h:1/a": EOF`: `get "https://xxxxx@h:1/a": EOF`,
		"redis://:p@h and http://h:1/ a@b":   "redis://xxxxx@h and http://h:1/ a@b",
	} {
		if got := Line(text); got != want {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}

func FuzzLine(f *testing.F) {
	f.Add("a\n\xff\x1bhttp://a:b@c")
	f.Fuzz(func(t *testing.T, text string) {
		if got := Line(text); !utf8.ValidString(got) || strings.ContainsAny(got, "\x00\n\r\x1b\u0085\u2028") {
			t.Errorf("%q: %q", text, got)
		}
	})
}
