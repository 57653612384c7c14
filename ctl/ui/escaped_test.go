// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"
)

func shown(key string) string {
	text, _ := escaped(key).MarshalText() // it cannot fail
	return string(text)
}

func TestEscaped_ShowsOuterSpaces(t *testing.T) {
	for key, want := range map[string]string{"a b": "a b", "/host ": `/host\x20`, " a / b": `\x20a\x20/\x20b`, " ": `\x20`} {
		if got := shown(key); got != want {
			t.Errorf("%q: got %s, want %s", key, got, want)
		}
	}
}

func FuzzEscaped(f *testing.F) {
	for _, seed := range []string{"", "/größe", `C:\x`, `\x41`, "\\\xff", "a\r\n\x00/\u202e", "\ufffd", `\\x5c`, " a / b\\ "} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, raw string) {
		var back escaped
		encoded, _ := json.Marshal(escaped(raw))
		if err := json.Unmarshal(encoded, &back); err != nil || string(back) != raw {
			t.Errorf("the key came back as %q, %v", back, err)
		}
		if folder, name, found := strings.Cut(raw, "/"); found && shown(raw) != shown(folder)+"/"+shown(name) {
			t.Error("the key does not begin with its folder")
		}
		text, isEscaped := editable([]byte(raw))
		if !utf8.ValidString(text) || strings.ContainsAny(text, "\r\x00") {
			t.Errorf("a text area would change %q", text)
		}
		if isEscaped {
			text = unescape(text)
		}
		if text != raw {
			t.Errorf("the value came back as %q", text)
		}
	})
}
