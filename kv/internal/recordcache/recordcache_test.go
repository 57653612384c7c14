// SPDX-License-Identifier: Apache-2.0

package recordcache

import (
	"fmt"
	"testing"

	"github.com/cleatd/cleat/kv/internal/codec"
)

func TestCache_IsLimitedInSize(t *testing.T) {
	r := New(LimitsFor(64 << 10))
	r.limit = 64 << 10
	most := 0
	for i := range 10_000 {
		r.AddRead(r.generation, fmt.Append(nil, "read", i), codec.Version{Main: 1, Record: make(codec.Stored, 100)})
		r.AddCommitted(map[string]codec.Versions{fmt.Sprint("written", i): {Newest: codec.Version{Main: 2, Record: make(codec.Stored, 100)}}})
		most = max(most, len(r.current)+len(r.previous))
	}
	if bound := 2*r.limit/(100+entryOverhead) + 2; most > bound {
		t.Errorf("%d versions were kept at once, want %d at most", most, bound)
	}
	r.AddCommitted(map[string]codec.Versions{"huge": {Newest: codec.Version{Main: 3, Record: make(codec.Stored, 3*r.limit)}}})
	if _, known, _ := r.Find([]byte("huge"), false); known {
		t.Error("a record larger than the cache is cached")
	}
}
