// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cleatd/cleat/kv"
)

func TestKeys_CoverAllWithFewRanges(t *testing.T) {
	var k SalvagedKeys
	key := func(i int) []byte { return fmt.Appendf(nil, "/%c/%d", "ac"[i%2], i*7919%1000) }
	for i := range 1000 {
		k.add(kv.Range{Key: key(i)})
	}
	for i := range 1000 {
		if !k.Contains(key(i)) {
			t.Errorf("%s is not covered", key(i))
		}
	}
	text := k.String()
	if k.Contains([]byte("/b/")) || strings.Count(text, "\n") != maxRanges || !strings.Contains(text, "other keys") {
		t.Error(text)
	}
}

func TestReport_QuotesKeysAndPaths(t *testing.T) {
	r := SalvageReport{File: "-it's $(here)", Compacted: true}
	r.Lost.add(kv.Range{Key: []byte("a\x1b\n")})
	r.Lost.add(kv.Range{Key: []byte("b\x00"), End: []byte("c")})
	quoted := []string{
		`cleatd restore './-it'\''s $(here)'`,
		`"a\x1b\n"`,
		`after "b" and before "c"`,
	}
	for _, want := range quoted {
		if !strings.Contains(r.String(), want) {
			t.Errorf("no %s in:\n%s", want, &r)
		}
	}
}
