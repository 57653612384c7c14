// SPDX-License-Identifier: Apache-2.0

package file

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// ErrOrder: keys were not written in order.
var ErrOrder = errors.New("file: keys out of order")

const writeBufferSize = 1 << 20

// Writer writes a file bucket by bucket, each in key order. All methods return
// its first error. One goroutine uses it.
type Writer struct {
	to     io.WriterAt
	buffer []byte // pages that are not written yet
	next   uint64 // number of the next page

	tree    []*page // the open page of each level of the current bucket, leaf first; nil between buckets
	name    string
	last    []byte // the last key that was written
	buckets []bucketRoot
	err     error
}

type bucketRoot struct {
	name string
	root uint64
}

// NewWriter returns a Writer for an empty file.
func NewWriter(to io.WriterAt) *Writer {
	w := &Writer{to: to, buffer: make([]byte, 2*pageSize), next: 2}
	w.write(&page{kind: kindFreelist})
	return w
}

// Bucket finishes the current bucket and starts another.
func (w *Writer) Bucket(name string) error {
	w.endBucket()
	w.name, w.tree, w.last = name, []*page{{kind: kindLeaf}}, nil
	return w.err
}

// Put adds a key, which must sort after the previous one; otherwise the error
// is ErrOrder. It does not keep key and value.
func (w *Writer) Put(key, value []byte) error {
	if w.err == nil && w.last != nil && bytes.Compare(w.last, key) >= 0 {
		w.err = fmt.Errorf("%w: %x after %x in %s", ErrOrder, key, w.last, w.name)
	}
	if w.err != nil {
		return w.err
	}
	w.last = append(w.last[:0], key...)
	w.insert(0, item{key: key, value: value})
	return w.err
}

// Close finishes the file and returns its size. It does not close the
// underlying file.
func (w *Writer) Close() (size int64, err error) {
	w.endBucket()
	slices.SortFunc(w.buckets, func(a, b bucketRoot) int { return strings.Compare(a.name, b.name) })
	w.tree = []*page{{kind: kindLeaf}}
	for _, b := range w.buckets {
		header := byteOrder.AppendUint64(byteOrder.AppendUint64(nil, b.root), 0)
		w.insert(0, item{key: []byte(b.name), value: header, flags: bucketFlag})
	}
	root := w.endTree()
	w.flush()
	m := meta{pageSize: pageSize, root: root, freelist: 2, pages: w.next}
	for id := range uint64(2) {
		m.tx = id
		if w.err == nil {
			_, w.err = w.to.WriteAt(m.encode(id), int64(id)*pageSize)
		}
	}
	return int64(w.next) * pageSize, w.err
}

func (w *Writer) endBucket() {
	if w.tree == nil {
		return
	}
	w.buckets = append(w.buckets, bucketRoot{w.name, w.endTree()})
	w.tree = nil
}

// endTree writes the open page of each level and returns the number of the root
// page.
func (w *Writer) endTree() uint64 {
	for l := 0; l < len(w.tree)-1; l++ {
		w.finishPage(l)
	}
	return w.write(w.tree[len(w.tree)-1])
}

// item is an element to be written: child for a branch, the other fields for a
// leaf.
type item struct {
	key, value []byte
	flags      uint32
	child      uint64 // page number
}

func (w *Writer) insert(level int, i item) {
	if level == len(w.tree) {
		w.tree = append(w.tree, &page{kind: kindBranch})
	}
	least := 1 + min(level, 1) // with only one element in a branch, the tree would never get a root
	if p := w.tree[level]; p.count >= least && p.size()+elementSize+len(i.key)+len(i.value) > pageSize {
		w.finishPage(level)
	}
	w.tree[level].add(i)
}

// finishPage writes a level's open page and adds it to the level above.
func (w *Writer) finishPage(level int) {
	p := w.tree[level]
	id := w.write(p)
	w.insert(level+1, item{key: p.first, child: id})
	p.reset()
}

// write appends a page to the buffer and returns its number.
func (w *Writer) write(p *page) uint64 {
	id := w.next
	pages := (p.size() + pageSize - 1) / pageSize
	at := len(w.buffer)
	w.buffer = slices.Grow(w.buffer, pages*pageSize)[:at+pages*pageSize]
	clear(w.buffer[at+p.size():])
	p.encode(w.buffer[at:], id, uint32(pages-1))
	w.next += uint64(pages)
	if len(w.buffer) >= writeBufferSize {
		w.flush()
	}
	return id
}

// flush writes the buffer to the disk. The two meta pages stay empty until
// Close.
func (w *Writer) flush() {
	if w.err == nil {
		_, w.err = w.to.WriteAt(w.buffer, int64(w.next)*pageSize-int64(len(w.buffer)))
	}
	w.buffer = w.buffer[:0]
}

// page is a page that is being filled.
type page struct {
	kind  uint16
	count int
	heads []byte // elements; their positions count from the beginning of body
	body  []byte // keys and values
	first []byte // the page's first key
}

func (p *page) size() int { return pageHeader + len(p.heads) + len(p.body) }

func (p *page) add(i item) {
	if p.count == 0 {
		p.first = append(p.first[:0], i.key...)
	}
	p.count++
	if p.kind == kindLeaf {
		p.heads = byteOrder.AppendUint32(p.heads, i.flags)
	}
	p.heads = byteOrder.AppendUint32(p.heads, uint32(len(p.body)))
	p.heads = byteOrder.AppendUint32(p.heads, uint32(len(i.key)))
	if p.kind == kindLeaf {
		p.heads = byteOrder.AppendUint32(p.heads, uint32(len(i.value)))
	} else {
		p.heads = byteOrder.AppendUint64(p.heads, i.child)
	}
	p.body = append(append(p.body, i.key...), i.value...)
}

func (p *page) reset() {
	p.count, p.heads, p.body = 0, p.heads[:0], p.body[:0]
}

// encode writes the page. In the file, an element's position counts from the
// element itself.
func (p *page) encode(b []byte, id uint64, overflow uint32) {
	encodePageHeader(b, id, p.kind, uint16(p.count), overflow)
	at := 0 // offset of the position within an element
	if p.kind == kindLeaf {
		at = 4
	}
	for i := range p.count {
		position := p.heads[i*elementSize+at:]
		byteOrder.PutUint32(position, byteOrder.Uint32(position)+uint32((p.count-i)*elementSize))
	}
	n := copy(b[pageHeader:], p.heads)
	copy(b[pageHeader+n:], p.body)
}
