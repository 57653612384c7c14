// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"fmt"
	"io/fs"
	"iter"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

// What survives a power loss:
//
//   - A file has what it had at its last sync. Of each sector (512 or 4096 bytes) that was
//     written since, it has the old or the new content, and it has the old or the new size.
//   - The sync of a directory makes the names in it durable, that of a file none. A rename
//     is atomic, also between directories (directories.go).
//   - On an ordered disk, as with one journal, the sync of any directory makes all names durable.

// inode is a file or a directory.
type inode struct {
	number  uint64
	path    string // at which it was last seen
	mode    fs.FileMode
	synced  []byte
	dirty   []span
	cleaned int // spans that have left dirty

	allocated int64 // bytes on the disk at the last power loss

	openedAt time.Duration // the last time
	opens    int           // at that time
}

type span struct {
	offset int64
	length int
}

type entry struct {
	path string // below the disk's directory
	*inode
}

func (n *inode) name() string {
	if n == nil {
		return ""
	}
	return n.path
}

func (n *inode) wrote(offset int64, length int) { n.dirty = append(n.dirty, span{offset, length}) }

// takeDirty removes the spans that were written before there were so many in all.
func (n *inode) takeDirty(upTo int) []span {
	taken := n.dirty[:min(len(n.dirty), max(0, upTo-n.cleaned))]
	n.dirty, n.cleaned = n.dirty[len(taken):], n.cleaned+len(taken)
	return taken
}

// persist copies the written parts of the file. Its descriptor may be write-only.
func (n *inode) persist(fd int, dirty []span) {
	size := int(sizeOf(fd))
	if size > len(n.synced) {
		n.synced = append(n.synced, make([]byte, size-len(n.synced))...)
	}
	n.synced = n.synced[:size]
	for _, s := range dirty {
		part := n.synced[min(int(s.offset), size):min(int(s.offset)+s.length, size)]
		if _, err := syscall.Pread(fd, part, s.offset); err == syscall.EBADF {
			readable, err := syscall.Open(fmt.Sprint("/proc/self/fd/", fd), syscall.O_RDONLY, 0)
			must(err)
			defer syscall.Close(readable)
			n.persist(readable, dirty)
			return
		}
	}
}

func (d *Disk) persistFile(path string) {
	d.persistAllNames(d.list())
	d.Resize(d.size)
	for _, e := range d.entries {
		if e.mode.IsRegular() && (path == "" || e.path == path) {
			e.synced, e.dirty = d.content(e.path), nil
		}
	}
}

// Sync makes everything durable. The simulator calls it after it has changed files.
func (d *Disk) Sync() { d.persistFile("") }

func (d *Disk) content(path string) []byte {
	data, err := os.ReadFile(filepath.Join(d.Dir, path))
	must(err)
	return data
}

// Synced returns the paths and the synced content of the files that exist, or whose
// names are durable. The caller must not change it.
func (d *Disk) Synced() iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for _, e := range slices.Backward(d.entries) {
			if e.mode.IsRegular() && !yield(e.path, e.synced) {
				return
			}
		}
	}
}

// crash replaces the files by what a power loss leaves of them.
func (d *Disk) crash() {
	kept := []int{0, 50, 50, 80, 100}[rand.IntN(5)] // percent of the unsynced writes
	sector := []int{512, sectorBytes}[rand.IntN(2)]
	if d.Tears {
		kept, sector = 50, 512
	}
	now := d.list()
	for _, e := range now {
		if e.mode.IsRegular() {
			e.synced, e.allocated = merge(e.synced, d.content(e.path), kept, sector), d.allocatedBy(e.path)
		}
	}
	d.persistSomeNames(now, kept)
	must(os.RemoveAll(d.Dir))
	must(os.Mkdir(d.Dir, 0o700))
	written := map[*inode]string{}
	for _, e := range d.entries {
		path := filepath.Join(d.Dir, e.path)
		switch first, linked := written[e.inode]; {
		case e.mode.IsDir():
			must(os.Mkdir(path, e.mode.Perm()))
		case linked:
			must(os.Link(first, path))
		default:
			e.writeTo(path)
			written[e.inode] = path
		}
	}
	d.inodes = nil
	d.Sync()
}

// merge returns the synced content with some percent of the sectors written since.
func merge(synced, written []byte, kept, sector int) []byte {
	if kept == 100 || bytes.Equal(synced, written) {
		return written
	}
	size := len(synced)
	if rand.IntN(100) < kept {
		size = len(written)
	}
	merged := make([]byte, size)
	copy(merged, synced)
	for at := 0; at < min(size, len(written)); at += sector {
		if rand.IntN(100) < kept {
			copy(merged[at:], written[at:min(at+sector, len(written))])
		}
	}
	return merged
}
