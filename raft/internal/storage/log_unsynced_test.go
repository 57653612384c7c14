// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"bytes"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	hraft "github.com/hashicorp/raft"
)

// blockedStore is a log in memory whose writes wait for their result.
type blockedStore struct {
	*hraft.InmemStore
	results chan error
}

func (h *blockedStore) StoreLog(l *hraft.Log) error { return h.StoreLogs([]*hraft.Log{l}) }

func (h *blockedStore) StoreLogs(logs []*hraft.Log) error {
	if err := <-h.results; err != nil {
		return err
	}
	return h.InmemStore.StoreLogs(logs)
}

// leaderLog returns a leader's log with the entry 1 on disk and 2 and 3
// unsynced. It must be called in a synctest bubble.
func leaderLog(t *testing.T) (d *Log, held *blockedStore, leading *atomic.Bool) {
	t.Helper()
	held, leading = &blockedStore{hraft.NewInmemStore(), make(chan error)}, new(atomic.Bool)
	d = &Log{
		store: held, path: "log",
		newest: newestEntries{wake: make(chan struct{}, 1)}, async: leading.Load,
		fail: func(error) {}, onWrite: func(time.Duration, int64) {}, onFirstWrite: noError,
	}
	go func() { held.results <- nil }()
	if err := d.StoreLog(entry(1, "one")); err != nil {
		t.Fatal(err)
	}
	stop := make(chan struct{})
	go d.WriteAsync(stop)
	t.Cleanup(func() {
		close(held.results)
		close(stop)
	})
	leading.Store(true)
	for i, text := range []string{"two", "three"} {
		if err := d.StoreLog(entry(uint64(2+i), text)); err != nil {
			t.Fatal(err)
		}
	}
	return d, held, leading
}

func TestUnsyncedEntries_AreReadable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _, _ := leaderLog(t)
		var l hraft.Log
		for i, want := range []string{"one", "two", "three"} {
			if err := d.GetLog(uint64(i+1), &l); err != nil || !bytes.Equal(l.Data, entry(1, want).Data) || l.Extensions != nil {
				t.Errorf("entry %d is %q with %x, %v, want %q and nothing", i+1, l.Data, l.Extensions, err, want)
			}
		}
		if last, err := d.LastIndex(); last != 3 || err != nil {
			t.Errorf("the last entry is %d, %v, want 3", last, err)
		}
		if d.FirstUnsynced() != 2 {
			t.Errorf("entries from %d on are not on the disk, want 2", d.FirstUnsynced())
		}
	})
}

// Every operation that needs an entry on this member's disk waits for the
// fsync.
func TestUnsyncedEntries_AreWaitedFor(t *testing.T) {
	for name, do := range map[string]func(d *Log, leading *atomic.Bool) error{
		"apply an entry": func(d *Log, _ *atomic.Bool) error { _, err := d.AwaitSynced(2, 3); return err },
		"read an entry after the loss of leadership": func(d *Log, leading *atomic.Bool) error {
			leading.Store(false)
			return d.GetLog(3, new(hraft.Log))
		},
		"append another leader's entries": func(d *Log, leading *atomic.Bool) error {
			leading.Store(false)
			return d.StoreLog(entry(4, "four"))
		},
		"replace an entry by another leader's": func(d *Log, leading *atomic.Bool) error {
			leading.Store(false)
			return d.DeleteRange(3, 3)
		},
		"delete all synced entries": func(d *Log, _ *atomic.Bool) error { return d.DeleteRange(1, 1) },
		"append a configuration": func(d *Log, _ *atomic.Bool) error {
			return d.StoreLog(&hraft.Log{Index: 4, Term: 1, Type: hraft.LogConfiguration})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d, held, leading := leaderLog(t)
				done := make(chan error, 1)
				go func() { done <- do(d, leading) }()
				synctest.Wait()
				if len(done) != 0 {
					t.Fatalf("it did not wait: %v", <-done)
				}
				for len(done) == 0 {
					held.results <- nil
					synctest.Wait()
				}
				if err := <-done; err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// Callers that wait for an unsynced entry get the error of its write.
func TestUnsyncedEntries_FailedWriteEndsTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, held, _ := leaderLog(t)
		done := make(chan error, 1)
		go func() { done <- d.syncTo(3) }()
		held.results <- errDisk
		if err := <-done; !errors.Is(err, errDisk) {
			t.Errorf("the wait ended with %v, want the cause", err)
		}
		if d.FirstUnsynced() != 2 {
			t.Errorf("entries from %d on are not on the disk, want 2", d.FirstUnsynced())
		}
	})
}
