// SPDX-License-Identifier: Apache-2.0

package file

import (
	"encoding/binary"
	"hash/fnv"
)

const (
	pageSize    = 4096 // the page size for writing; a reader takes it from the file
	pageHeader  = 16
	elementSize = 16 // size of an element, which precedes the keys and values

	kindBranch   = 0x01
	kindLeaf     = 0x02
	kindMeta     = 0x04
	kindFreelist = 0x10

	bucketFlag   = 0x01 // the value of the leaf element is a bucket
	bucketHeader = 16   // root page, sequence

	magic   = 0xED0CDAED
	version = 2

	metaSize     = 64
	metaChecksum = 56 // offset of the checksum, which covers the bytes before it
)

var byteOrder = binary.LittleEndian

type meta struct {
	pageSize uint32
	root     uint64 // page with the names of the buckets
	freelist uint64
	pages    uint64 // number of pages in the file
	tx       uint64 // transaction ID; the meta page with the higher one is newer
}

func encodePageHeader(b []byte, id uint64, kind, count uint16, overflow uint32) {
	byteOrder.PutUint64(b, id)
	byteOrder.PutUint16(b[8:], kind)
	byteOrder.PutUint16(b[10:], count)
	byteOrder.PutUint32(b[12:], overflow)
}

func (m meta) encode(id uint64) []byte {
	b := make([]byte, pageSize)
	encodePageHeader(b, id, kindMeta, 0, 0)
	c := b[pageHeader:]
	byteOrder.PutUint32(c, magic)
	byteOrder.PutUint32(c[4:], version)
	byteOrder.PutUint32(c[8:], m.pageSize)
	byteOrder.PutUint64(c[16:], m.root)
	byteOrder.PutUint64(c[32:], m.freelist)
	byteOrder.PutUint64(c[40:], m.pages)
	byteOrder.PutUint64(c[48:], m.tx)
	byteOrder.PutUint64(c[metaChecksum:], checksum(c[:metaChecksum]))
	return b
}

// decodeMeta decodes a meta page. ok is false if it is corrupt.
func decodeMeta(page []byte) (m meta, ok bool) {
	if len(page) < pageHeader+metaSize {
		return m, false
	}
	c := page[pageHeader:]
	if byteOrder.Uint32(c) != magic || byteOrder.Uint32(c[4:]) != version {
		return m, false
	}
	if byteOrder.Uint64(c[metaChecksum:]) != checksum(c[:metaChecksum]) {
		return m, false
	}
	m = meta{
		pageSize: byteOrder.Uint32(c[8:]), root: byteOrder.Uint64(c[16:]), freelist: byteOrder.Uint64(c[32:]),
		pages: byteOrder.Uint64(c[40:]), tx: byteOrder.Uint64(c[48:]),
	}
	return m, true
}

func checksum(b []byte) uint64 {
	h := fnv.New64a()
	_, _ = h.Write(b) // never fails
	return h.Sum64()
}

// MaxEntrySize returns the maximum space in the file for a key and its value,
// which have n bytes together. It includes the unused end of a page into which
// the next entry does not fit.
func MaxEntrySize(n int64) int64 {
	n += elementSize
	if n > pageSize/2 {
		return (n+pageHeader+pageSize-1)/pageSize*pageSize + pageSize/2
	}
	return n * pageSize / (pageSize - pageHeader - n)
}
