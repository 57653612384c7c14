// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"slices"
	"testing"
)

func TestSplitWords_AsAShellDoes(t *testing.T) {
	for _, c := range []struct {
		line string
		want []string
	}{
		{`put key value`, []string{"put", "key", "value"}},
		{`put  key	"a value" `, []string{"put", "key", "a value"}},
		{`put 'a "key"' "a\tvalue\x00\"é"`, []string{"put", `a "key"`, "a\tvalue\x00\"é"}},
		{`get "" --prefix`, []string{"get", "", "--prefix"}},
		{`put a=b c"d"`, []string{"put", "a=b", `c"d"`}},
		{``, nil},
	} {
		got, err := SplitWords(c.line)
		if err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, %v; want %q", c.line, got, err, c.want)
		}
	}
	for _, line := range []string{`put k “a b”`, `put "a`, `put 'a`, `put "\q"`} {
		if got, err := SplitWords(line); err == nil {
			t.Errorf("%s: got %q, want an error", line, got)
		}
	}
}
