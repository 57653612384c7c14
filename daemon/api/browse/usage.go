// SPDX-License-Identifier: Apache-2.0

package browse

import (
	"bytes"
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

const (
	maxDepth                   = 64
	defaultEntries, maxEntries = 100, 10_000
	// maxEntryBytes limits the total size of the names in a result. The largest entry is included in
	// any case.
	maxEntryBytes = 2 << 20
)

// Usage measures the keys and folders of all levels down to the requested depth, and
// returns the last response.
func (s *Scan) Usage(r *admin.UsageRequest) (proto.Message, error) {
	if r.Depth < 0 || r.Depth > maxDepth {
		return nil, invalid("the depth %d is not between 0 and %d", r.Depth, maxDepth)
	}
	if r.Limit > maxEntries {
		return nil, invalid("the limit %d is above the maximum of %d", r.Limit, maxEntries)
	}
	u := &usage{
		Scan: s, depth: int(r.Depth), path: []entry{{name: r.Prefix, folder: true}},
		largest: largest{limit: int(cmp.Or(r.Limit, defaultEntries))},
	}
	s.take = func() proto.Message { return &admin.UsageResponse{Revision: s.revision, ScannedKeys: u.scanned} }
	if err := s.walk(nil, s.it.Next, u.visit); err != nil {
		return nil, err
	}
	u.leave(nil)
	u.largest.trim()
	response := &admin.UsageResponse{Revision: s.revision, ScannedKeys: u.scanned, Total: u.path[0].message(), Omitted: u.largest.omitted}
	for _, e := range u.largest.entries {
		response.Entries = append(response.Entries, e.message())
	}
	return response, nil
}

// usage keeps only the sums on the path to the current key. Keys arrive in order, so a
// folder is complete at the first key outside it.
type usage struct {
	*Scan
	depth   int
	path    []entry // the total, and then one entry for each level; their names share key's memory
	largest largest
	scanned int64

	key       []byte
	exhausted bool // the remaining versions of key are compacted
}

func (u *usage) visit(key []byte, revision int64, deleted bool) error {
	newest := !bytes.Equal(key, u.key)
	if newest {
		u.leave(key)
		u.enter(key)
	}
	if u.exhausted {
		return nil
	}
	u.exhausted = revision <= u.compacted
	e := &u.path[len(u.path)-1]
	if deleted {
		if !u.exhausted {
			e.history += int64(len(key))
		}
		return nil
	}
	_, valueBytes, err := u.head()
	if size := int64(len(key) + valueBytes); newest {
		u.scanned++
		e.keys++
		e.live += size
	} else {
		e.history += size
	}
	return err
}

// leave completes the entries that do not contain the next key.
func (u *usage) leave(next []byte) {
	for last := len(u.path) - 1; last > 0; last-- {
		e, parent := u.path[last], &u.path[last-1]
		if e.folder && bytes.HasPrefix(next, e.name) {
			return
		}
		parent.keys += e.keys
		parent.live += e.live
		parent.history += e.history
		if e.size() > 0 {
			u.largest.add(e)
		}
		u.work += len(e.name)
		u.path = u.path[:last]
	}
}

// enter extends the path. The names on it are prefixes of key, so the copy keeps them intact.
func (u *usage) enter(key []byte) {
	u.key, u.exhausted = append(u.key[:0], key...), false
	for e := u.path[len(u.path)-1]; e.folder && len(u.path) <= u.depth; {
		end, folder := childEnd(key, len(e.name))
		e = entry{name: u.key[:end], folder: folder}
		u.path = append(u.path, e)
	}
}

type entry struct {
	name                []byte
	folder              bool
	keys, live, history int64
}

func (e entry) size() int64 { return e.live + e.history }

func (e entry) message() *admin.UsageEntry {
	return &admin.UsageEntry{Key: e.name, Folder: e.folder, Keys: e.keys, LiveBytes: e.live, HistoryBytes: e.history}
}

// compare sorts large entries first, and a folder before its contents.
func (e entry) compare(other entry) int {
	order := cmp.Or(cmp.Compare(other.size(), e.size()), bytes.Compare(e.name, other.name))
	switch {
	case order != 0 || e.folder == other.folder:
		return order
	case e.folder:
		return -1
	}
	return 1
}

// largest selects the largest entries. It holds up to twice its limits between two trims.
type largest struct {
	limit   int
	entries []entry
	bytes   int // the total size of the entries' names
	omitted int64
	cutoff  entry // the largest omitted entry
}

func (l *largest) add(e entry) {
	if l.omitted > 0 && e.compare(l.cutoff) > 0 {
		l.omitted++
		return
	}
	e.name = bytes.Clone(e.name)
	l.entries = append(l.entries, e)
	l.bytes += len(e.name)
	if len(l.entries) >= 2*l.limit || l.bytes >= 2*maxEntryBytes {
		l.trim()
	}
}

// trim sorts the entries and applies the limits.
func (l *largest) trim() {
	slices.SortFunc(l.entries, entry.compare)
	l.bytes = 0
	for i, e := range l.entries {
		if i == l.limit || i > 0 && l.bytes+len(e.name) > maxEntryBytes {
			l.omitted += int64(len(l.entries) - i)
			l.cutoff, l.entries = e, slices.Delete(l.entries, i, len(l.entries))
			return
		}
		l.bytes += len(e.name)
	}
}
