// SPDX-License-Identifier: Apache-2.0

package file

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
)

var (
	// ErrNotSnapshot: the file has another format.
	ErrNotSnapshot = errors.New("not an etcd snapshot")
	// ErrDamaged: the file is truncated or corrupt.
	ErrDamaged = errors.New("corrupt snapshot")
)

// Limits for invalid files. bbolt supports the same page sizes.
const (
	minPage      = 1 << 10
	maxPage      = 64 << 10
	maxDepth     = 32
	maxBuckets   = 100     // etcd has a dozen
	maxPathBytes = 1 << 30 // memory for the pages on the path to a leaf
)

// Reader reads a file without trusting it: whatever the pages contain, a walk
// reads at most as many bytes as the file has, and returns none of them twice.
// One goroutine uses it at a time.
type Reader struct {
	from         io.ReaderAt
	meta         meta
	buckets      []bucket
	visitedPages uint64 // pages read during a walk; a tree cannot have more than the file
}

// bucket has its own tree, or its content is inline if it is small.
type bucket struct {
	name   string
	root   uint64
	inline []byte
}

// NewReader reads the list of buckets; the first size bytes of the file are
// pages. The error is ErrNotSnapshot if they are not in bbolt's format,
// otherwise ErrDamaged.
func NewReader(from io.ReaderAt, size int64) (*Reader, error) {
	r := &Reader{from: from}
	if err := r.readMeta(size); err != nil {
		return nil, err
	}
	if have := uint64(size) / uint64(r.meta.pageSize); have < r.meta.pages {
		return nil, fmt.Errorf("%w: truncated: it has %d of %d pages", ErrDamaged, have, r.meta.pages)
	}
	err := r.walk(r.meta.root, func(e entry) error {
		if e.flags&bucketFlag == 0 {
			return nil // etcd writes no such keys; ignored
		}
		if len(e.value) < bucketHeader {
			return fmt.Errorf("%w: bucket %q", ErrDamaged, e.key)
		}
		b := bucket{name: string(e.key), root: byteOrder.Uint64(e.value)}
		switch n := len(r.buckets); {
		case n == maxBuckets:
			return fmt.Errorf("%w: it has more than %d buckets", ErrNotSnapshot, maxBuckets)
		case n > 0 && r.buckets[n-1].name >= b.name:
			return fmt.Errorf("%w: bucket %q after %q", ErrDamaged, b.name, r.buckets[n-1].name)
		}
		if b.root == 0 {
			b.inline = bytes.Clone(e.value[bucketHeader:])
		}
		r.buckets = append(r.buckets, b)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return r, nil
}

// Size returns the size of the pages in use, as bbolt reports it.
func (r *Reader) Size() int64 { return int64(r.meta.pages) * int64(r.meta.pageSize) }

// readMeta selects the newer valid meta page. A crash may have torn one of the
// two.
func (r *Reader) readMeta(size int64) error {
	head := make([]byte, min(size, maxPage+pageHeader+metaSize))
	if _, err := r.from.ReadAt(head, 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	wrongMagic := len(head) >= pageHeader+4 && byteOrder.Uint32(head[pageHeader:]) != magic
	if wrongMagic && !bytes.Contains(head, byteOrder.AppendUint32(nil, magic)) {
		signatures := map[string]string{
			"gzip": "\x1f\x8b",
			"zstd": "\x28\xb5\x2f\xfd",
			"xz":   "\xfd7zXZ",
			"zip":  "PK\x03\x04",
		}
		for program, begin := range signatures {
			if bytes.HasPrefix(head, []byte(begin)) {
				return fmt.Errorf("%w: it is compressed with %s: unpack it first", ErrNotSnapshot, program)
			}
		}
		return fmt.Errorf("%w: wrong magic number", ErrNotSnapshot)
	}
	found := false
	for at := 0; at < len(head); at = max(minPage, 2*at) { // the second page begins at 1, 2, 4… KiB
		m, ok := decodeMeta(head[at:])
		if !ok || at != 0 && int(m.pageSize) != at || found && m.tx <= r.meta.tx {
			continue
		}
		r.meta, found = m, true
	}
	switch m := r.meta; {
	case len(head) < pageHeader+metaSize:
		return fmt.Errorf("%w: it has %d bytes", ErrNotSnapshot, size)
	case !found:
		return fmt.Errorf("%w: both meta pages are corrupt", ErrDamaged)
	case m.pageSize < minPage || m.pageSize > maxPage || m.pageSize&(m.pageSize-1) != 0:
		return fmt.Errorf("%w: pages of %d bytes", ErrDamaged, m.pageSize)
	}
	return nil
}

// Buckets returns the names of the buckets, in order.
func (r *Reader) Buckets() []string {
	names := make([]string, len(r.buckets))
	for i, b := range r.buckets {
		names[i] = b.name
	}
	return names
}

// Walk calls fn for each key of a bucket in order; a missing bucket has none.
// The slices are valid only during the call. An error from fn stops it; other
// errors are ErrDamaged.
func (r *Reader) Walk(name string, fn func(key, value []byte) error) error {
	for _, b := range r.buckets {
		if b.name != name {
			continue
		}
		var last []byte
		each := func(e entry) error {
			if e.flags != 0 || last != nil && bytes.Compare(last, e.key) >= 0 {
				return fmt.Errorf("%w: key %x in bucket %s", ErrDamaged, e.key, name)
			}
			last = append(last[:0], e.key...)
			return fn(e.key, e.value)
		}
		if b.root == 0 {
			return r.inline(b, each)
		}
		return r.walk(b.root, each)
	}
	return nil
}

func (r *Reader) inline(b bucket, fn func(entry) error) error {
	l, err := parsePage(b.inline, 0)
	if err != nil || l.kind != kindLeaf {
		return fmt.Errorf("%w: bucket %q", ErrDamaged, b.name)
	}
	return l.each(fn)
}

func (r *Reader) walk(root uint64, fn func(entry) error) error {
	r.visitedPages = 0
	return r.visit(root, 0, maxPathBytes, new([]byte), fn)
}

// visit walks the tree below a page, with limited memory. It reads the page into
// a buffer, which the children of one branch share.
func (r *Reader) visit(id uint64, depth int, memory int64, buffer *[]byte, fn func(entry) error) error {
	if depth > maxDepth {
		return fmt.Errorf("%w: the tree has a cycle at page %d", ErrDamaged, id)
	}
	p, err := r.page(id, memory, *buffer)
	if err != nil {
		return err
	}
	*buffer = p.bytes
	switch p.kind {
	case kindLeaf:
		return p.each(fn)
	case kindBranch:
		memory -= int64(cap(p.bytes))
		var child []byte
		return p.each(func(e entry) error { return r.visit(e.child, depth+1, memory, &child, fn) })
	}
	return fmt.Errorf("%w: page %d is of kind %#x", ErrDamaged, id, p.kind)
}

// page reads a page with its overflow pages, up to a limit of memory. It
// reuses the buffer if that is large enough.
func (r *Reader) page(id uint64, memory int64, buffer []byte) (parsedPage, error) {
	if id < 2 || id >= r.meta.pages {
		return parsedPage{}, fmt.Errorf("%w: page %d of %d", ErrDamaged, id, r.meta.pages)
	}
	size := int64(r.meta.pageSize)
	b := slices.Grow(buffer[:0], int(size))[:size]
	if _, err := r.from.ReadAt(b, int64(id)*size); err != nil {
		return parsedPage{}, fmt.Errorf("read page %d: %w", id, err)
	}
	more := int64(byteOrder.Uint32(b[12:]))
	r.visitedPages += 1 + uint64(more)
	switch {
	case uint64(more) >= r.meta.pages-id:
		return parsedPage{}, fmt.Errorf("%w: page %d reaches beyond the end", ErrDamaged, id)
	case r.visitedPages > r.meta.pages:
		return parsedPage{}, fmt.Errorf("%w: the tree has a cycle or overlapping pages at page %d", ErrDamaged, id)
	case (1+more)*size > memory:
		return parsedPage{}, fmt.Errorf("%w: page %d has %d bytes", ErrDamaged, id, (1+more)*size)
	}
	if more > 0 {
		b = slices.Grow(b, int(more*size))[:(1+more)*size]
		if _, err := r.from.ReadAt(b[size:], int64(id+1)*size); err != nil {
			return parsedPage{}, fmt.Errorf("read page %d: %w", id, err)
		}
	}
	return parsePage(b, id)
}

type parsedPage struct {
	id    uint64
	kind  uint16
	count int
	bytes []byte
}

// entry is an element of a page: child for a branch, the other fields for a
// leaf.
type entry struct {
	key, value []byte
	flags      uint32
	child      uint64
}

func parsePage(b []byte, id uint64) (parsedPage, error) {
	if len(b) < pageHeader || byteOrder.Uint64(b) != id {
		return parsedPage{}, fmt.Errorf("%w: page %d has another number", ErrDamaged, id)
	}
	p := parsedPage{id: id, kind: byteOrder.Uint16(b[8:]), count: int(byteOrder.Uint16(b[10:])), bytes: b}
	if pageHeader+p.count*elementSize > len(b) {
		return parsedPage{}, fmt.Errorf("%w: page %d has %d elements", ErrDamaged, id, p.count)
	}
	return p, nil
}

// each calls fn for each element. Keys and values must follow one another, as
// bbolt writes them. Otherwise a small file could contain an almost endless
// amount of data.
func (p parsedPage) each(fn func(entry) error) error {
	free := uint64(pageHeader + p.count*elementSize)
	for i := range p.count {
		begin := pageHeader + i*elementSize
		head := p.bytes[begin : begin+elementSize]
		var e entry
		var at, keySize, valueSize uint64
		if p.kind == kindLeaf {
			e.flags = byteOrder.Uint32(head)
			at = uint64(byteOrder.Uint32(head[4:]))
			keySize = uint64(byteOrder.Uint32(head[8:]))
			valueSize = uint64(byteOrder.Uint32(head[12:]))
		} else {
			at = uint64(byteOrder.Uint32(head))
			keySize = uint64(byteOrder.Uint32(head[4:]))
			e.child = byteOrder.Uint64(head[8:])
		}
		at += uint64(begin)
		if at < free || at+keySize+valueSize > uint64(len(p.bytes)) {
			return fmt.Errorf("%w: element %d of page %d", ErrDamaged, i, p.id)
		}
		free = at + keySize + valueSize
		e.key = p.bytes[at : at+keySize]
		e.value = p.bytes[at+keySize : at+keySize+valueSize]
		if err := fn(e); err != nil {
			return err
		}
	}
	return nil
}
