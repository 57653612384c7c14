// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"slices"
	"strings"
	"testing"
)

// The hunks turn one text into the other, and have the line numbers of both.
func FuzzCompare(f *testing.F) {
	const middle = "1\n2\n3\n4\n5\n6\n7\n8\n9\n"
	texts := []string{"", "a", "a\n", "\n\n", "@@ -1\n\\ x\n", "a\n" + middle + "b", middle + "c\n"}
	for _, before := range texts {
		for _, after := range texts {
			f.Add(before, after)
		}
	}
	f.Fuzz(func(t *testing.T, before, after string) {
		old, next := slices.Collect(strings.Lines(before)), 0
		var got []string
		for _, line := range slices.Concat(CompareLines([]byte(before), []byte(after))...) {
			if !line.NoNewline {
				line.Text += "\n"
			}
			if line.Op != LineAdded {
				got, next = append(got, old[next:line.Old-1]...), line.Old
				if old[next-1] != line.Text {
					t.Fatalf("not in the old text: %+v", line)
				}
			}
			if line.Op != LineRemoved {
				got = append(got, line.Text)
				if line.New != len(got) {
					t.Fatalf("line %d is %+v", len(got), line)
				}
			}
		}
		if patched := strings.Join(append(got, old[next:]...), ""); patched != after {
			t.Errorf("got %q, want %q", patched, after)
		}
	})
}

func TestFormat_ShowsWhatLooksAlike(t *testing.T) {
	for _, c := range [][3]string{
		{"  \"a\"", "\t\"b\"", "-   \"a\"|+ \t\"b\""},
		{"    a", "\ta", `- "    a"|+ "\ta"`},
		{"\u00e9", "e\u0301", `- "\u00e9"|+ "e\u0301"`},
		{"a ", `"a "`, `- "a "|+ "\"a \""`},
		{"a", "a\ufe0f", `- "a"|+ "a\ufe0f"`},
		{"\xfe", "\xff", `- "\xfe"|+ "\xff"`},
	} {
		if got := strings.Join(CompareLines([]byte(c[0]), []byte(c[1]))[0].Format(), "|"); got != c[2] {
			t.Errorf("got %s, want %s", got, c[2])
		}
	}
}
