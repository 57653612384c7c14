// SPDX-License-Identifier: Apache-2.0

package disk

import (
	"log/slog"
	"testing"

	"github.com/cleatd/cleat/kv"
)

func TestQuota_CountsAdmittedWrites(t *testing.T) {
	size := int64(400)
	q := NewQuota(1000, func() int64 { return size }, slog.New(slog.DiscardHandler))
	checks := func(short, roomy bool) {
		t.Helper()
		if s, r := q.refresh(); s != short || r != roomy {
			t.Errorf("at %d: short %t, roomy %t", size, s, r)
		}
	}
	checks(false, true)
	admit := func(bytes int, fits bool) func() {
		t.Helper()
		release, ok := q.admit(bytes)
		if ok != fits {
			t.Errorf("%d bytes were admitted: %t", bytes, ok)
		}
		return release
	}
	admit(300, true)
	refusedLater := admit(299, true)
	admit(1, false)
	refusedLater()
	refusedAfterRefresh := admit(299, true)
	size = 951
	checks(false, false)
	refusedAfterRefresh() // the size does not include it
	admit(49, false)
	size = 1000
	checks(true, false)
	size = 950
	checks(false, true)
	none := NewQuota(-1, nil, nil)
	if short, roomy := none.refresh(); short || !roomy {
		t.Error("there is no quota")
	}
	if _, ok := none.admit(1 << 40); !ok {
		t.Error("a write was refused without a quota")
	}
}

// Without a leader the alarm takes long. One refused request may wait for it,
// not every one.
func TestQuota_RefusalDoesNotWaitForTheAlarm(t *testing.T) {
	g := &Guard{reserve: new(Reserve), disks: newClusterDisks(), quota: NewQuota(1000, func() int64 { return 999 }, slog.New(slog.DiscardHandler))}
	store, err := kv.Open(kv.Options{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	g.Store = store
	g.reserve.enough.Store(true)
	g.raisingAlarm.Store(true)
	if _, ok := g.AdmitWrite(t.Context(), 1); ok { // which would need a node to raise it
		t.Error("a byte too many was admitted")
	}
}
