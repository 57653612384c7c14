// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
)

// A snapshot contains one revision, even during writes.
func TestSave_IsConsistent(t *testing.T) {
	s := newTestState(t)
	s.changeRandomly(rand.New(rand.NewPCG(3, 3)), 2000)
	stop := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		random := rand.New(rand.NewPCG(3, 4))
		for {
			select {
			case <-stop:
				return
			default:
				// Both or neither, because one revision wrote them.
				s.put("left", fmt.Sprint(random.Int64()), 0)
				s.changeRandomly(random, 1)
			}
		}
	})
	for range 20 {
		view, err := s.machine.View()
		if err != nil {
			t.Fatal(err)
		}
		rev, compacted := view.Revision(), view.Compacted()
		saved, err := Save(Source{View: view, Term: 3, Dir: t.TempDir(), Free: plenty, Pause: onward})
		if err != nil {
			t.Fatal(err)
		}
		if err := view.Close(); err != nil {
			t.Fatal(err)
		}
		again := restored(t, writeSnapshot(t, saved), 0)
		if err := saved.Close(); err != nil {
			t.Fatal(err)
		}
		if again.store.Revision() != rev || again.store.Compacted() != compacted {
			t.Fatalf("at revision %d, compacted at %d; restored %d, %d", rev, compacted, again.store.Revision(), again.store.Compacted())
		}
		want, err := s.store.HashKV(rev)
		if err != nil || want.CompactRevision != compacted {
			continue // compacted meanwhile, so there is nothing to compare with
		}
		if got := again.hash(rev); got.Hash != want.Hash {
			t.Errorf("hash %d at revision %d, restored %d", want.Hash, rev, got.Hash)
		}
	}
	close(stop)
	writer.Wait()
}

func TestSave_SmallStateNeedsLittleMemory(t *testing.T) {
	s := newTestState(t)
	s.put("key", "value", 0)
	view, err := s.machine.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	saved, err := Save(Source{View: view, Term: 3, Dir: t.TempDir(), Free: plenty, Pause: onward})
	if err != nil {
		t.Fatal(err)
	}
	defer saved.Close()
	runtime.ReadMemStats(&after)
	if took := after.TotalAlloc - before.TotalAlloc; took > 1<<20 {
		t.Errorf("a snapshot of %d bytes allocated %d", saved.Size(), took)
	}
}

func TestSave_WithoutSpaceWritesNothing(t *testing.T) {
	s := newTestState(t)
	for i := range 200 {
		s.put(fmt.Sprint("k", i), strings.Repeat("v", 100_000), 0)
	}
	view, err := s.machine.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	dir := t.TempDir()
	free := int64(10 << 20)
	source := Source{View: view, Dir: dir, Free: func() (int64, error) { return free, nil }, Pause: onward}
	if _, err := Save(source); !errors.Is(err, ErrNoSpace) || !strings.Contains(err.Error(), "10 MiB are available") || !strings.Contains(err.Error(), dir) {
		t.Errorf("%v", err)
	}
	free = 60 << 20 // less than the estimate, but enough
	saved, err := Save(source)
	if err != nil {
		t.Fatal(err)
	}
	if most := int64(1.5 * 20e6); saved.Size() > most {
		t.Errorf("20 MB became %d", saved.Size())
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Errorf("temporary files are visible: %v, %v", left, err)
	}
	if err := saved.Close(); err != nil {
		t.Error(err)
	}
}

// Others may use up the space meanwhile. Save then frees its own instead of
// using the reserve.
func TestSave_EndsWhenSpaceRunsOut(t *testing.T) {
	s := newTestState(t)
	s.changeRandomly(rand.New(rand.NewPCG(3, 8)), 1000)
	view, err := s.machine.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	dir, asked := t.TempDir(), 0
	free := func() (int64, error) {
		asked++
		if asked > 3 {
			return -1, nil
		}
		return plenty()
	}
	if _, err := Save(Source{View: view, Dir: dir, Free: free, Pause: onward}); !errors.Is(err, ErrNoSpace) || !strings.Contains(err.Error(), dir) {
		t.Errorf("Free was called %d times: %v", asked, err)
	}
}

func TestSave_EndsWithAnErrorOfPause(t *testing.T) {
	s := newTestState(t)
	s.changeRandomly(rand.New(rand.NewPCG(3, 5)), 1000)
	view, err := s.machine.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	enough := errors.New("enough")
	for after := range 5 {
		n := 0
		pause := func() error {
			n++
			if n > after {
				return enough
			}
			return nil
		}
		if _, err := Save(Source{View: view, Dir: t.TempDir(), Free: plenty, Pause: pause}); !errors.Is(err, enough) {
			t.Errorf("after %d: %v", after, err)
		}
	}
}

func TestSave_KeepsLeasesWithNegativeIDs(t *testing.T) {
	s := newTestState(t)
	ids := []int64{math.MinInt64, -1, 4, math.MaxInt64}
	for _, id := range ids {
		s.grant(id, 60)
	}
	var got []int64
	for _, l := range restored(t, s.save(), 0).machine.Leases().All() {
		got = append(got, l.ID)
	}
	if !slices.Equal(got, ids) {
		t.Errorf("restored the leases %v, want %v", got, ids)
	}
}
