// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"io"
)

// bbolt trusts its pages. A corrupt one makes it loop, or panic in a goroutine of
// its own, and after a corrupt meta page it silently opens the transaction before.
// So the pages are checked before bbolt reads them. Numbers have the machine's byte
// order; sizes are in bytes:
//
//	page:   id 8 | kind 2 | count 2 | further pages 4 | elements | their keys and values, without gaps
//	meta:   magic 4 | version 4 | page size 4 | flags 4 | root bucket 16 | freelist 8 |
//	        pages 8 | transaction 8 | FNV-1a 8
//	branch: offset of the key 4 | key size 4 | page 8
//	leaf:   is a bucket 4 | offset of the key 4 | key size 4 | value size 4
//	bucket: root page 8 | sequence 8 | a leaf page, if the root page is 0
const (
	pageHeaderBytes   = 16
	elementBytes      = 16
	bucketHeaderBytes = 16
	metaBytes         = 64

	branchPage   = 0x01
	leafPage     = 0x02
	freelistPage = 0x10

	noFreelist = 1<<64 - 1
	maxDepth   = 64
)

var native = binary.NativeEndian

// boltPages reads the pages of a bolt file.
type boltPages struct {
	file     io.ReaderAt
	pageSize uint64
	pages    uint64 // that the file has allocated
	used     []bool // by page; only checkPages tracks them
}

// keyRange limits the keys below a branch: from <= key < to. A nil to is no limit.
type keyRange struct{ from, to []byte }

// checkPages fails if a bolt file of a size is not one that bbolt writes.
func checkPages(file io.ReaderAt, size int64, pageSize int) error {
	p, meta, err := openPages(file, size, pageSize)
	if err != nil {
		return err
	}
	root, freelist := native.Uint64(meta[16:]), native.Uint64(meta[32:])
	p.used = make([]bool, p.pages)
	if err := p.checkTree(root, keyRange{}, true, 0); err != nil || freelist == noFreelist {
		return err
	}
	return p.checkFreelist(freelist)
}

// sumPages returns the checksum of the list of buckets, and of the pages on the path to
// each bucket's last key. That is all of term and vote, and of the list of segments,
// which fit one leaf. Of a log it is the first index and the last entries, so the cost
// does not grow with the log; each entry has a checksum of its own.
func sumPages(file io.ReaderAt, size int64, pageSize int) (c boltChecksum, err error) {
	p, meta, err := openPages(file, size, pageSize)
	if err != nil {
		return c, err
	}
	c.transaction = native.Uint64(meta[48:])
	buckets, err := p.sumToLastLeaf(&c.content, native.Uint64(meta[16:]), true)
	if err != nil {
		return c, err
	}
	for _, b := range buckets {
		if len(b.value) != bucketHeaderBytes {
			continue // the value contains the bucket's leaf
		}
		if _, err := p.sumToLastLeaf(&c.content, native.Uint64(b.value), false); err != nil {
			return c, err
		}
	}
	return c, nil
}

// sumToLastLeaf adds the elements of the pages from a tree's root to its last leaf, and
// returns those of the leaf. It leaves out the unused rest of each page.
func (p *boltPages) sumToLastLeaf(sum *uint32, id uint64, top bool) ([]element, error) {
	for range maxDepth {
		page, err := p.read(id)
		if err != nil {
			return nil, err
		}
		elements, ok := parsePage(page, keyRange{}, top)
		if !ok {
			break
		}
		end := pageHeaderBytes
		for _, e := range elements {
			end += elementBytes + len(e.key) + len(e.value)
		}
		*sum = crc32.Update(*sum, crcTable, page[:end])
		if native.Uint16(page[8:]) == leafPage {
			return elements, nil
		}
		id = elements[len(elements)-1].page
	}
	return nil, fmt.Errorf("corrupt: page %d is malformed", id)
}

// openPages returns the pages of a file, and its newest meta page.
func openPages(file io.ReaderAt, size int64, pageSize int) (p *boltPages, meta []byte, err error) {
	p = &boltPages{file: file, pageSize: uint64(pageSize)}
	meta, err = p.newestMeta()
	if err != nil {
		return nil, nil, err
	}
	p.pages = native.Uint64(meta[40:])
	if p.pages > uint64(size)/p.pageSize {
		return nil, nil, fmt.Errorf("corrupt: %d bytes are too few for its %d pages", size, p.pages)
	}
	return p, meta, nil
}

// newestMeta requires both meta pages to be intact. Each lies in one sector, so a
// power loss does not tear it.
func (p *boltPages) newestMeta() (newest []byte, err error) {
	for page := range uint64(2) {
		meta := make([]byte, metaBytes)
		if _, err := p.file.ReadAt(meta, int64(page*p.pageSize+pageHeaderBytes)); err != nil {
			return nil, err
		}
		sum := fnv.New64a()
		_, _ = sum.Write(meta[:56]) // never fails
		if sum.Sum64() != native.Uint64(meta[56:]) {
			return nil, fmt.Errorf("corrupt: meta page %d does not match its checksum", page)
		}
		if newest == nil || native.Uint64(meta[48:]) > native.Uint64(newest[48:]) {
			newest = meta
		}
	}
	return newest, nil
}

// claim marks a page as used, which it can be only once.
func (p *boltPages) claim(id uint64) error {
	if id < 2 || id >= p.pages || p.used != nil && p.used[id] {
		return fmt.Errorf("corrupt: a wrong reference to page %d", id)
	}
	if p.used != nil {
		p.used[id] = true
	}
	return nil
}

// read claims and returns a page with its further pages.
func (p *boltPages) read(id uint64) ([]byte, error) {
	if err := p.claim(id); err != nil {
		return nil, err
	}
	var header [pageHeaderBytes]byte
	if _, err := p.file.ReadAt(header[:], int64(id*p.pageSize)); err != nil {
		return nil, err
	}
	if native.Uint64(header[:]) != id {
		return nil, fmt.Errorf("corrupt: page %d has another number", id)
	}
	further := uint64(native.Uint32(header[12:]))
	for i := range further {
		if err := p.claim(id + 1 + i); err != nil {
			return nil, err
		}
	}
	page := make([]byte, (1+further)*p.pageSize)
	_, err := p.file.ReadAt(page, int64(id*p.pageSize))
	return page, err
}

// checkTree checks a page and those below it. The top tree holds only buckets, and
// they hold none.
func (p *boltPages) checkTree(id uint64, keys keyRange, top bool, depth int) error {
	page, err := p.read(id)
	if err != nil {
		return err
	}
	elements, ok := parsePage(page, keys, top)
	if !ok || depth > maxDepth {
		return fmt.Errorf("corrupt: page %d is malformed", id)
	}
	for i, e := range elements {
		switch {
		case native.Uint16(page[8:]) == branchPage:
			below := keyRange{e.key, keys.to}
			if i+1 < len(elements) {
				below.to = elements[i+1].key
			}
			err = p.checkTree(e.page, below, top, depth+1)
		case top:
			err = p.checkBucket(e.value)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

var errMalformedBucket = errors.New("corrupt: a bucket is malformed")

func (p *boltPages) checkBucket(value []byte) error {
	if len(value) == bucketHeaderBytes {
		return p.checkTree(native.Uint64(value), keyRange{}, false, 0)
	}
	if len(value) < bucketHeaderBytes+pageHeaderBytes || native.Uint64(value) != 0 {
		return errMalformedBucket
	}
	page := value[bucketHeaderBytes:]
	_, ok := parsePage(page, keyRange{}, false)
	if !ok || native.Uint64(page) != 0 || native.Uint16(page[8:]) != leafPage || native.Uint32(page[12:]) != 0 {
		return errMalformedBucket
	}
	return nil
}

// checkFreelist refuses a list with a page in use, which bbolt would overwrite.
func (p *boltPages) checkFreelist(id uint64) error {
	page, err := p.read(id)
	if err != nil {
		return err
	}
	count, ids := uint64(native.Uint16(page[10:])), page[pageHeaderBytes:]
	if count == 0xffff {
		count, ids = native.Uint64(ids), ids[8:]
	}
	if native.Uint16(page[8:]) != freelistPage || count > uint64(len(ids)/8) {
		return fmt.Errorf("corrupt: page %d is malformed", id)
	}
	for i := range count {
		if err := p.claim(native.Uint64(ids[8*i:])); err != nil {
			return err
		}
	}
	return nil
}

// element is a key with its value in a leaf, or with its page in a branch.
type element struct {
	key, value []byte
	page       uint64
}

// parsePage returns the elements of a branch or a leaf, if it is well-formed.
func parsePage(page []byte, keys keyRange, buckets bool) (elements []element, ok bool) {
	kind, count := native.Uint16(page[8:]), uint64(native.Uint16(page[10:]))
	next := pageHeaderBytes + count*elementBytes // where the next key must begin
	if kind != leafPage && (kind != branchPage || count == 0) || next > uint64(len(page)) {
		return nil, false
	}
	for i := range count {
		at := pageHeaderBytes + i*elementBytes
		field := func(n uint64) uint64 { return uint64(native.Uint32(page[at+4*n:])) }
		offset, keySize, valueSize := field(0), field(1), uint64(0)
		if kind == leafPage {
			offset, keySize, valueSize = field(1), field(2), field(3)
			if field(0) > 1 || (field(0) == 1) != buckets {
				return nil, false
			}
		}
		if at+offset != next || keySize == 0 || next+keySize+valueSize > uint64(len(page)) {
			return nil, false
		}
		e := element{page[next:][:keySize], page[next+keySize:][:valueSize], native.Uint64(page[at+8:])}
		order := bytes.Compare(e.key, keys.from)
		outOfOrder := order < 0 || (order == 0 && i > 0)
		beyondRange := keys.to != nil && bytes.Compare(e.key, keys.to) >= 0
		if outOfOrder || beyondRange {
			return nil, false
		}
		elements, keys.from, next = append(elements, e), e.key, next+keySize+valueSize
	}
	return elements, count > 0 || isZero(page[next:min(next+elementBytes, uint64(len(page)))])
}
