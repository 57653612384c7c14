// SPDX-License-Identifier: Apache-2.0

package ctl

import "testing"

func TestEdit_RemovesOnlyWhatTheEditorAdded(t *testing.T) {
	for _, c := range []struct{ original, saved, want string }{
		{"a", "b\n", "b"},
		{"a", "b\n\n", "b\n"},
		{"a\n", "\ufeffb\r\nc\r\n", "b\nc\n"},
		{"a", "\xff\xfeb\x00\r\x00\n\x00", "b"},
		{"\ufeffa\r\nb", "\ufeffa\r\nc\r\n", "\ufeffa\r\nc"},
		{"a\r", "b\r\n", "b\r"},
	} {
		if got := withoutEditorChanges([]byte(c.original), []byte(c.saved)); string(got) != c.want {
			t.Errorf("%q: got %q", c, got)
		}
	}
}
