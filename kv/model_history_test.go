// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"slices"
)

// compareHistory reads the changes backwards, in chunks of random sizes.
func (p *pair) compareHistory() {
	r, since := p.someRange(), int64(p.rand.IntN(int(p.model.revision)+2))
	var got, want []Event
	for h := p.store.History(r, since); ; {
		events, err := h.Next(1+p.rand.IntN(9), 1+p.rand.IntN(300), nil)
		if err != nil {
			p.t.Fatal(err)
		}
		if len(events) == 0 {
			break
		}
		got = append(got, events...)
	}
	for _, c := range slices.Backward(p.model.changes) {
		switch {
		case c.main < since || c.main < p.model.compacted || !r.interval().Contains(c.key):
		case c.deleted:
			want = append(want, Event{Delete: true, Record: NewRecord(c.key, nil, 0, c.main, 0, 0)})
		default:
			want = append(want, Event{Record: c.record})
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		p.t.Fatalf("history of %q since %d, compacted %d:\n got %v\nwant %v", r, since, p.model.compacted, got, want)
	}
}
