// SPDX-License-Identifier: Apache-2.0

package terminal

import (
	"slices"
	"strings"
	"testing"
)

func TestTable_NarrowsAndThenSplits(t *testing.T) {
	rows := [][]string{{"NAME", "A", "BB"}, {"ä", "111", "2"}}
	for width, want := range map[int]string{
		0:  "NAME  A    BB|ä     111  2",
		13: "NAME  A    BB|ä     111  2",
		11: "NAME A   BB|ä    111 2",
		10: "NAME  A|ä     111||NAME  BB|ä     2",
		1:  "NAME  A|ä     111||NAME  BB|ä     2",
	} {
		if got := strings.Join(Table(rows, width, false), "|"); got != want {
			t.Errorf("width %d: got %q, want %q", width, got, want)
		}
	}
}

func TestWrap_IndentsToTheLabel(t *testing.T) {
	if got, want := strings.Join(Wrap("  fault  one two three", 16), "|"), "  fault  one two|         three"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func FuzzWrap_KeepsAllWords(f *testing.F) {
	f.Add("cluster key   on disk,  never exported", 20)
	f.Add("averylongword and more", 3)
	f.Fuzz(func(t *testing.T, line string, width int) {
		if got := Wrap(line, width); !slices.Equal(strings.Fields(strings.Join(got, " ")), strings.Fields(line)) {
			t.Errorf("%q", got)
		}
	})
}
