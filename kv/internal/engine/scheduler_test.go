// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// compactingDB has compactions that wait, as Pebble does. They end when the test says
// so.
type compactingDB struct {
	scheduler Scheduler

	allowed atomic.Int32

	mu                     sync.Mutex // protects what follows
	waiting, started, asks int
}

func newCompactingDB() *compactingDB {
	d := new(compactingDB)
	d.allowed.Store(1)
	d.scheduler.Register(1, d)
	return d
}

func (d *compactingDB) GetAllowedWithoutPermission() int { return int(d.allowed.Load()) }

func (d *compactingDB) GetWaitingCompaction() (bool, pebble.WaitingCompaction) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.asks++
	return d.waiting > 0, pebble.WaitingCompaction{}
}

func (d *compactingDB) Schedule(pebble.CompactionGrantHandle) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.waiting == 0 {
		return false
	}
	d.waiting--
	d.started++
	return true
}

// want starts a compaction, or lets it wait.
func (d *compactingDB) want() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if ok, _ := d.scheduler.TrySchedule(); ok {
		d.started++
		return
	}
	d.waiting++
}

func (d *compactingDB) check(t *testing.T, when string, started int) {
	t.Helper()
	synctest.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.started != started {
		t.Errorf("%s: %d compactions were started, want %d", when, d.started, started)
	}
}

func TestScheduler_StartsWhatWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCompactingDB()
		for range 4 {
			d.want()
		}
		d.check(t, "one is allowed", 1)
		d.scheduler.Done()
		d.check(t, "the first has ended", 2)
		d.allowed.Store(2)
		time.Sleep(compactionCheckInterval)
		d.check(t, "two are allowed", 3)
		d.scheduler.Done()
		d.check(t, "the second has ended", 4)
		d.scheduler.Done()
		d.scheduler.Done()
		d.want()
		d.check(t, "none waits", 5)

		d.want()
		d.want()
		d.scheduler.Unregister()
		d.scheduler.Done()
		time.Sleep(time.Minute)
		d.check(t, "the store is closed", 6)
	})
}

func TestScheduler_RestsInAnIdleStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCompactingDB()
		d.want()
		d.scheduler.Done()
		asks := func() int {
			synctest.Wait()
			d.mu.Lock()
			defer d.mu.Unlock()
			return d.asks
		}
		before := asks()
		time.Sleep(time.Minute)
		if n := asks() - before; n > int(time.Minute/IdleCheckInterval) {
			t.Errorf("an idle store was asked %d times in a minute", n)
		}
		d.scheduler.Unregister()
	})
}

func TestScheduler_WaitsUntilPebbleIsOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCompactingDB()
		defer d.scheduler.Unregister()
		opened := d.scheduler.holdWhileOpening()
		d.want()
		d.check(t, "while it opens", 0)
		opened()
		d.check(t, "once it is open", 1)
	})
}
