// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"testing"
	"time"
)

func TestLedgerChanged_ReportsOnlyItsBucket(t *testing.T) {
	m := newMachine(t)
	index := uint64(0)
	apply := func(command []byte) {
		t.Helper()
		index++
		if m.Apply([]Entry{{Index: index, Commands: [][]byte{command}}}) == nil {
			t.Fatal("not applied")
		}
	}
	closed := func(changed <-chan struct{}) bool {
		select {
		case <-changed:
			return true
		default:
			return false
		}
	}
	now := time.Unix(1000, 0)
	set := func(bucket string, expires time.Time, if_ Condition) []byte {
		return LedgerCommand(now, []Op{{Bucket: bucket, Key: []byte("k"), Value: []byte("v"), Expires: expires, If: if_}})
	}
	for _, c := range []struct {
		name    string
		command []byte
		ours    bool
	}{
		{"another bucket", set("theirs", time.Time{}, Always), false},
		{"a bucket with the same prefix", set("ours2", time.Time{}, Always), false},
		{"the bucket itself", set("ours", now.Add(time.Second), Always), true},
		{"a condition that does not hold", set("ours", time.Time{}, Absent), false},
		{"nothing has expired", LedgerExpireCommand(now, 10), false},
		{"an item has expired", LedgerExpireCommand(now.Add(time.Minute), 10), true},
	} {
		changed := m.LedgerChanged("ours")
		apply(c.command)
		if closed(changed) != c.ours {
			t.Errorf("%s: notified %v, want %v", c.name, !c.ours, c.ours)
		}
	}
}

func TestLedger_NewerItemFormatIsRefused(t *testing.T) {
	m := newMachine(t)
	now := time.Unix(1000, 0)
	mustApply(t, m, 1, LedgerCommand(now, []Op{{Bucket: "b", Key: []byte("k"), Value: []byte("v")}}))
	item, err := m.Store().Get(tableLedger, ledgerKey("b", []byte("k")))
	if err != nil || len(item) == 0 {
		t.Fatalf("item %x, %v", item, err)
	}
	item[0]++
	b := m.Store().NewBatch()
	defer b.Close()
	b.Set(tableLedger, ledgerKey("b", []byte("k")), item)
	if err := b.Commit(2); err != nil {
		t.Fatal(err)
	}
	if v, err := m.LedgerGet(now, "b", []byte("k")); err == nil {
		t.Errorf("was read as %q", v)
	}
}

func TestLedger_CommitsAllOrNothing(t *testing.T) {
	m := newMachine(t)
	now := time.Unix(1000, 0)
	commit := func(index uint64, ops ...Op) error {
		_, err := ParseResult(mustApply(t, m, index, LedgerCommand(now, ops))[0])
		return err
	}
	a := Op{Bucket: "b", Key: []byte("a"), Value: []byte("1"), If: Absent}
	if err := commit(1, a); err != nil {
		t.Fatal(err)
	}
	other := Op{Bucket: "b", Key: []byte("other"), Value: []byte("1")}
	if err := commit(2, other, a); !errors.Is(err, ErrConflict) {
		t.Errorf("a second create: %v, want ErrConflict", err)
	}
	if v, err := m.LedgerGet(now, "b", []byte("other")); v != nil || err != nil {
		t.Errorf("part of a refused commit is visible: %q %v", v, err)
	}
	swap := Op{Bucket: "b", Key: []byte("a"), Value: []byte{}, If: Equals, Old: []byte("1"), Expires: now.Add(time.Minute)}
	if err := commit(3, swap); err != nil {
		t.Fatal(err)
	}
	if v, err := m.LedgerGet(now, "b", []byte("a")); v == nil || len(v) != 0 || err != nil {
		t.Errorf("an empty value reads as %q %v", v, err)
	}
	now = now.Add(2 * time.Minute)
	if v, _ := m.LedgerGet(now, "b", []byte("a")); v != nil {
		t.Errorf("an expired item reads as %q", v)
	}
	if err := commit(4, a); err != nil {
		t.Errorf("an expired item prevents a create: %v", err)
	}
}

func TestLedger_DeletesExpiredItems(t *testing.T) {
	m := newMachine(t)
	now := time.Unix(1000, 0)
	mustApply(t, m, 1, LedgerCommand(now, []Op{
		{Bucket: "b", Key: []byte("short"), Value: []byte("1"), Expires: now.Add(time.Second)},
		{Bucket: "b", Key: []byte("renewed"), Value: []byte("1"), Expires: now.Add(time.Second)},
		{Bucket: "b", Key: []byte("permanent"), Value: []byte("1")},
	}))
	mustApply(t, m, 2, LedgerCommand(now, []Op{
		{Bucket: "b", Key: []byte("renewed"), Value: []byte("2"), Expires: now.Add(time.Hour)},
	}))
	for at, want := range map[time.Time]bool{now: false, now.Add(time.Minute): true} {
		if due, err := m.LedgerHasExpired(at); due != want || err != nil {
			t.Errorf("at %v an item is due: %v, %v", at, due, err)
		}
	}
	mustApply(t, m, 3, LedgerExpireCommand(now.Add(time.Minute), 10))
	if due, err := m.LedgerHasExpired(now.Add(time.Minute)); due || err != nil {
		t.Errorf("an expired item is due again: %v", err)
	}
	// At the time zero nothing has expired, so only deleted items are missing.
	items, err := m.LedgerList(now, "b", nil)
	if err != nil || len(items) != 2 || string(items[0].Key) != "permanent" || string(items[1].Key) != "renewed" {
		t.Errorf("left: %q %v", items, err)
	}
}
