// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
)

// VerifyTable checks all checksums of a table. Pebble's ValidateBlockChecksums skips
// value blocks, and decompresses the others.
func VerifyTable(f objstorage.Readable, o sstable.ReaderOptions) error {
	r, err := sstable.NewReader(context.Background(), f, o)
	if err != nil {
		return err
	}
	l, err := r.Layout() // it has read the footer, the properties and all indexes
	if err != nil {
		return err
	}
	var blocks []block.Handle
	for _, b := range l.Data {
		blocks = append(blocks, b.Handle)
	}
	for _, b := range l.Filter {
		blocks = append(blocks, b.Handle)
	}
	return verifyBlocks(f, append(append(blocks, l.ValueBlock...), l.RangeDel, l.RangeKey, l.BlobReferenceIndex))
}

// VerifyBlobFile checks all checksums of a blob file.
func VerifyBlobFile(f objstorage.Readable) error {
	r, err := blob.NewFileReader(context.Background(), f, blob.FileReaderOptions{})
	if err != nil {
		return err
	}
	index, err := r.ReadIndexBlock(context.Background(), block.NoReadEnv, nil)
	if err != nil {
		return err
	}
	defer index.Release()
	// In blob.FileFormatV1, the index has the offset of each block, and the end of the last.
	const headerBytes, offsetColumn = 4, 1
	d := colblk.DecodeBlock(index.BlockData(), headerBytes)
	offsets := colblk.DecodeColumn(&d, offsetColumn, d.Rows()+1, colblk.DataTypeUint, colblk.DecodeUnsafeUints)
	blocks := make([]block.Handle, d.Rows())
	for i := range blocks {
		blocks[i] = block.Handle{Offset: offsets.At(i), Length: offsets.At(i+1) - offsets.At(i) - block.TrailerLen}
	}
	return verifyBlocks(f, blocks)
}

// verifyBlocks avoids block.ValidateChecksum, which looks for a flipped bit after a mismatch.
// That takes 327,680 checksums of the block, and cannot be canceled.
func verifyBlocks(f objstorage.Readable, blocks []block.Handle) error {
	var data []byte
	for _, b := range blocks {
		if b.Length == 0 { // the file has no block of that kind
			continue
		}
		size := int(b.Length) + block.TrailerLen
		data = slices.Grow(data[:0], size)[:size]
		if err := f.ReadAt(context.Background(), data, int64(b.Offset)); err != nil {
			return err
		}
		sum := crc32.Checksum(data[:size-4], crc32.MakeTable(crc32.Castagnoli))
		if binary.LittleEndian.Uint32(data[size-4:]) != (sum>>15|sum<<17)+0xa282ead8 { // LevelDB's checksum mask
			return fmt.Errorf("the block at byte %d does not match its checksum", b.Offset)
		}
	}
	return nil
}

// VerifyManifest checks the records of a manifest. A last one that Pebble is still writing
// looks torn, and passes.
func VerifyManifest(raw []byte) error {
	if at, corrupt := findCorruption(raw); corrupt {
		return fmt.Errorf("the record at byte %d does not match its checksum", at)
	}
	return nil
}
