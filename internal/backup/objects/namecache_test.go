// SPDX-License-Identifier: Apache-2.0

package objects

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// cachingWriter has put the objects chain/1 to chain/3, and has listed the end before the last.
type cachingWriter struct {
	t     *testing.T
	store cachingDirectory
	dir   string // the subdirectory
}

func newCachingWriter(t *testing.T) cachingWriter {
	root := t.TempDir()
	w := cachingWriter{t, Directory(root).WithNameCache().(cachingDirectory), filepath.Join(root, "chain")}
	w.put("1")
	w.put("2")
	w.list("1")
	w.put("3")
	return w
}

func (w cachingWriter) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// awaitTick returns when the next change gets another time than the last. Before Linux 6.13, the
// clock of file systems advances only every few milliseconds.
func (w cachingWriter) awaitTick() {
	probe := w.t.TempDir()
	for first := stampOf(probe); stampOf(probe) == first; {
		w.must(os.Chmod(probe, 0o700))
		if first == (stamp{}) {
			w.t.Fatal("the temporary directory has no exact change times")
		}
	}
}

func (w cachingWriter) put(name string) {
	w.awaitTick()
	w.putAtOnce(name)
}

func (w cachingWriter) putAtOnce(name string) {
	w.must(w.store.Put(w.t.Context(), "chain/"+name, strings.NewReader(name), 0))
}

// addForeign creates an object as another writer would.
func (w cachingWriter) addForeign(name string) error {
	w.awaitTick()
	return os.WriteFile(filepath.Join(w.dir, name), nil, 0o600)
}

// addHidden creates an object that only a read of the directory finds.
func (w cachingWriter) addHidden(name string) {
	w.must(w.store.cache.track(w.dir, func() error { return w.addForeign(name) }))
}

func (w cachingWriter) list(after string) (names []string) {
	listed, err := w.store.List(w.t.Context(), "chain/", after)
	w.must(err)
	for _, each := range listed {
		names = append(names, each.Name)
	}
	return names
}

func (w cachingWriter) want(after string, names ...string) {
	w.t.Helper()
	if got := w.list(after); !slices.Equal(got, names) {
		w.t.Errorf("the names after %q are %q, want %q", after, got, names)
	}
}

func TestNameCache_AWriterDoesNotReadTheDirectory(t *testing.T) {
	w := newCachingWriter(t)
	const others = 2000
	for i := range others {
		w.must(os.Link(filepath.Join(w.dir, "1"), filepath.Join(w.dir, fmt.Sprint("0-", i))))
	}
	w.list("3 100") // reads it
	w.put("3 101")
	last := 101
	allocations := testing.AllocsPerRun(9, func() {
		w.list(fmt.Sprint(3, last))
		last++
		w.putAtOnce(fmt.Sprint(3, last)) // awaitTick allocates for as long as it waits
	})
	if allocations > others/4 {
		t.Errorf("a listing and a put take %.0f allocations beside %d names", allocations, others)
	}
	w.want("3 109", "3 110", "3 111")
}

func TestNameCache_NoticesOtherChanges(t *testing.T) {
	for name, c := range map[string]struct {
		change func(cachingWriter)
		want   []string
	}{
		"another writer": {func(w cachingWriter) { w.must(w.addForeign("5")) }, []string{"2", "3", "5"}},
		"another writer before a put": {func(w cachingWriter) {
			w.must(w.addForeign("5"))
			w.put("4")
		}, []string{"2", "3", "4", "5"}},
		"another writer during a put": {func(w cachingWriter) {
			slow := ReaderFunc(func([]byte) (int, error) {
				w.must(w.addForeign("5"))
				return 0, io.EOF
			})
			w.must(w.store.Put(w.t.Context(), "chain/4", slow, 0))
		}, []string{"2", "3", "4", "5"}},
		"a failed put": {func(w cachingWriter) {
			failing := ReaderFunc(func([]byte) (int, error) { return 0, io.ErrClosedPipe })
			if err := w.store.Put(w.t.Context(), "chain/4", failing, 0); !errors.Is(err, io.ErrClosedPipe) {
				w.t.Errorf("the put returns %v", err)
			}
		}, []string{"2", "3"}},
		"a deleted object":    {func(w cachingWriter) { w.must(os.Remove(filepath.Join(w.dir, "3"))) }, []string{"2"}},
		"a deleted directory": {func(w cachingWriter) { w.must(os.RemoveAll(w.dir)) }, nil},
		"a replaced directory": {func(w cachingWriter) {
			w.must(errors.Join(os.Rename(w.dir, w.dir+".old"), os.Mkdir(w.dir, 0o700), w.addForeign("7")))
		}, []string{"7"}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newCachingWriter(t)
			c.change(w)
			w.want("1", c.want...)
		})
	}
}

func TestNameCache_ListsEarlierNames(t *testing.T) {
	newCachingWriter(t).want("0", "1", "2", "3")
}

func TestNameCache_FindsASimultaneousWriterLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCachingWriter(t)
		w.addHidden("5")
		w.want("1", "2", "3")
		w.want("", "1", "2", "3", "5")
		time.Sleep(maxCacheAge + time.Second)
		w.want("1", "2", "3", "5")
	})
}
