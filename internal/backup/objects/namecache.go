// SPDX-License-Identifier: Apache-2.0

package objects

import (
	"context"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A bucket lists the names above a given one without visiting the others. A directory has no order,
// so the same listing reads all of it, and a chain has 60,000 names after a week. A writer that lists
// the end before each Put therefore caches those names, together with the directory's change time,
// which each creation, rename and deletion in it updates. An NFS client validates its own cache of a
// directory in the same way.
//
// A listing uses the cache only if the directory is the same one, and has that change time. So it
// reads the directory again after another writer's Put, after a pruning, and when the directory was
// deleted, replaced or unmounted. It also calls stat for every name that it returns, so it never
// reports an object that is gone.
//
// The writer's own Put changes the directory twice: it creates a temporary file, and renames it. It
// reads the change time just before and after each, and keeps the cache only if the first is the
// cached one. The content is written between the two, so a slow Put hides nothing.
//
// Not covered: another writer whose rename coincides with one of these two steps, or falls into the
// same tick of the file system's clock as the change before it. Its object is listed after the next
// change by anybody else, or after maxCacheAge. Callers must tolerate a simultaneous writer anyway,
// because a listing and the Put that follows it are not atomic.
//
// The cache is not used where change times prove less: on FUSE, whose file systems may not see the
// changes of other machines, with times in whole seconds, and until a Put has shown that the time
// changes at all.

const maxCacheAge = 5 * time.Minute

// WithNameCache returns d for a writer that lists the end of a subdirectory before each Put. Such a
// listing then takes no longer in a large directory, as long as nobody else changes it. A listing
// without the argument after always reads the directory.
func (d Directory) WithNameCache() Store { return cachingDirectory{d, new(nameCache)} }

type cachingDirectory struct {
	Directory
	cache *nameCache
}

func (d cachingDirectory) List(ctx context.Context, prefix, after string) ([]Info, error) {
	return d.list(ctx, prefix, after, d.cache)
}

func (d cachingDirectory) Put(ctx context.Context, name string, content io.Reader, _ int64) error {
	return d.put(ctx, name, content, d.cache)
}

// nameCache has the last names of one directory. A nil cache has none.
type nameCache struct {
	mu      sync.Mutex
	listing cachedListing
}

// cachedListing is empty if its stamp is zero.
type cachedListing struct {
	stamp     stamp
	after     string
	names     []string // all above after, sorted
	read      time.Time
	confirmed bool // a Put has changed the stamp
}

// stamp identifies a state of a directory. The zero value means that it is unknown.
type stamp struct {
	device, inode uint64
	changed       unix.Timespec
}

// stampOf opens the directory, because only that makes an NFS client ask its server.
func stampOf(dir string) stamp {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return stamp{}
	}
	defer unix.Close(fd) // it is only read
	var info unix.Stat_t
	var system unix.Statfs_t
	if unix.Fstat(fd, &info) != nil || unix.Fstatfs(fd, &system) != nil {
		return stamp{}
	}
	if system.Type == unix.FUSE_SUPER_MAGIC || info.Ctim.Nsec == 0 {
		return stamp{}
	}
	return stamp{uint64(info.Dev), info.Ino, info.Ctim}
}

// namesAbove returns the names in a directory that are above after, sorted.
func (c *nameCache) namesAbove(dir, after string) ([]string, error) {
	if c == nil || after == "" {
		return readNamesAbove(dir, after)
	}
	now := stampOf(dir) // first, so that a change during the read invalidates the result
	if names, found := c.lookUp(now, after); found {
		return names, nil
	}
	names, err := readNamesAbove(dir, after)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.listing = cachedListing{stamp: now, after: after, names: slices.Clone(names), read: time.Now()}
	return names, nil
}

func (c *nameCache) lookUp(now stamp, after string) (names []string, found bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := &c.listing
	if !l.confirmed || l.stamp != now || after < l.after || time.Since(l.read) > maxCacheAge {
		return nil, false
	}
	first, isAfter := slices.BinarySearch(l.names, after)
	if isAfter {
		first++
	}
	return slices.Clone(l.names[first:]), true
}

// track runs an operation that changes a directory once, and adds the given names to it.
func (c *nameCache) track(dir string, operation func() error, added ...string) error {
	if c == nil {
		return operation()
	}
	before := stampOf(dir)
	err := operation()
	after := stampOf(dir)

	c.mu.Lock()
	defer c.mu.Unlock()
	l := &c.listing
	if err != nil || before != l.stamp || before == (stamp{}) || after == (stamp{}) {
		*l = cachedListing{}
		return err
	}
	l.stamp = after
	l.confirmed = l.confirmed || after != before
	for _, name := range added {
		if i, exists := slices.BinarySearch(l.names, name); !exists && name > l.after {
			l.names = slices.Insert(l.names, i, name)
		}
	}
	return nil
}

// readNamesAbove differs from os.ReadDir in that it keeps and sorts only the names that it returns.
func readNamesAbove(dir, after string) (names []string, _ error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close() // it is only read
	for {
		part, err := f.Readdirnames(1024)
		if err == io.EOF {
			slices.Sort(names)
			return names, nil
		}
		if err != nil {
			return nil, err
		}
		names = append(names, slices.DeleteFunc(part, func(name string) bool { return name <= after })...)
	}
}
