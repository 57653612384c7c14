// SPDX-License-Identifier: Apache-2.0

package usertext

import "testing"

func TestPrintable_QuotesWhatATerminalWouldHide(t *testing.T) {
	for text, want := range map[string]string{
		"":           "",
		"/größe/a b": "/größe/a b",
		"a\x1b[2J":   `"a\x1b[2J"`,
		"a\xff":      `"a\xff"`,
		"a\u202eb":   `"a\u202eb"`,
		"a ":         `"a "`,
		`"a "`:       `"\"a \""`,
	} {
		if got := Printable(text); got != want {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}
