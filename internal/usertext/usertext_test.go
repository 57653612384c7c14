// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"testing"
	"unicode/utf8"
)

func TestDecode_HoweverTheFileWasSaved(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "a": "a", "né\r\n": "né\r\n", "\ufeffné": "né",
		"\xff\xfen\x00\xe9\x00": "né", "\xfe\xff\x00n\x00\xe9": "né", "\xff\xfe=\xd8\x00\xde": "😀",
		"n\x00\xe9\x00": "n\x00\xe9\x00", "\ufeffn\xe9": "n\xe9", "\xff\xfen\x00a": "n\ufffd", "\xff": "\xff",
	} {
		if got := string(Decode([]byte(text))); got != want {
			t.Errorf("%q is read as %q, want %q", text, got, want)
		}
	}
}

func TestWord_WithoutWhatCopyingAdds(t *testing.T) {
	for _, text := range []string{
		"cleat1.a-b_c.D", " cleat1.a-b_c.D\r\n", "cleat1.a-b\r\n  _c.D", "“cleat1.a-b_c.D”", `"cleat1.a-b_c.D"`, "`cleat1.a-b_c.D`", "<cleat1.a-b_c.D>",
		"cleat1.\u200ba-b_c\u00ad.D", "\ufeffcleat1.a-b_c.D\u00a0",
	} {
		if got := Word(text); got != "cleat1.a-b_c.D" {
			t.Errorf("%q is read as %q", text, got)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte("\xff\xfea\x00"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if got := Decode(text); utf8.Valid(text) && !utf8.Valid(got) {
			t.Errorf("%q is read as %q", text, got)
		}
	})
}
