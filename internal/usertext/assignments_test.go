// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"fmt"
	"strings"
	"testing"
)

var assignmentFiles = map[string]string{
	"# c\r\n\r\nexport A=1\r\n  b.c = two words  # c\r\n": "3:A=1|4:b.c=two words",
	"A=\nB= # c\nC=#fff\nD=a#b\nE=it's\nF=${A}=\\n":       `1:A=|2:B=|3:C=#fff|4:D=a#b|5:E=it's|6:F=${A}=\n`,
	`A="a\n\"\$ # \d" # c` + "\nB='\\n \"'":               "1:A=a\n\"$ # \\d|2:B=\\n \"",
	"A='one\r\n# two\r\n'\r\nB=010":                       "1:A=one\n# two\n|4:B=010",

	"A=1\n\nB":        "1:A=1|line 3: expected NAME=value: put a value of several lines in quotes, and # before a comment",
	"A=1\nB=\"2\n":    "1:A=1|line 2: the closing quote is missing",
	`A="a"b"`:         `line 1: text follows the closing quote: put the whole value in double quotes, and write \" within it`,
	"A\x00=\x001\x00": "line 1: expected NAME=value, but the file has NUL bytes: save it in UTF-8",
}

func describeAssignments(text string) string {
	var all []string
	for a, err := range Assignments(text) {
		if err != nil {
			all = append(all, err.Error())
		} else {
			all = append(all, fmt.Sprintf("%d:%s=%s", a.Line, a.Name, a.Value))
		}
	}
	return strings.Join(all, "|")
}

func TestAssignments_TakeValuesAsTyped(t *testing.T) {
	for text, want := range assignmentFiles {
		if got := describeAssignments(text); got != want {
			t.Errorf("%q:\n got %s\nwant %s", text, got, want)
		}
	}
}

func FuzzAssignments(f *testing.F) {
	for text := range assignmentFiles {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for a, err := range Assignments(text) {
			alone := a.Name + "=" + a.Source
			if got := describeAssignments(alone); err == nil && got != "1:"+a.Name+"="+a.Value {
				t.Errorf("%q is read as %q in the file, and alone as %q", alone, a.Value, got)
			}
		}
	})
}
