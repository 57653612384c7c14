// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"path"
	"strconv"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"
)

// CheckFiles detects corruption that Pebble would mistake for an older or an empty
// database.
//
// Pebble reads its manifest, the list of table files, up to the first record
// with a wrong checksum, because a crash may have torn the last one. If that
// record is corrupt instead, Pebble would open the store with an old list of
// tables, and delete the newer ones. Without the marker file that names the
// manifest, Pebble would create a new database over the existing tables.
func CheckFiles(disk vfs.FS, dir string) error {
	if err := checkPebbleFormat(disk, dir); err != nil {
		return err
	}
	desc, err := pebble.Peek(dir, disk)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // a new store
	}
	if err != nil {
		return fmt.Errorf("read its marker files: %w", err)
	}
	if !desc.Exists {
		return checkOrphans(disk, dir)
	}
	raw, err := readFile(disk, desc.ManifestFilename)
	if err != nil {
		return err
	}
	if at, corrupt := findCorruption(raw); corrupt {
		return fmt.Errorf("%s is corrupt at byte %d", desc.ManifestFilename, at)
	}
	if disk.PathBase(desc.ManifestFilename) != firstManifest && !hasSecondRecord(raw) {
		return fmt.Errorf("%s is corrupt: it ends before its second record", desc.ManifestFilename)
	}
	return nil
}

// firstManifest is the manifest of a new store. Each later manifest has two synced records before
// the marker file names it: the tables, and an edit with the last sequence number. Without that
// number, Pebble would hide all data and use its numbers again.
const firstManifest = "MANIFEST-000001"

func hasSecondRecord(manifest []byte) bool {
	r := record.NewReader(bytes.NewReader(manifest), 0)
	for range 2 {
		one, err := r.Next()
		if err == nil {
			_, err = io.Copy(io.Discard, one)
		}
		if err != nil {
			return false
		}
	}
	return true
}

// checkPebbleFormat returns ErrFormat if a newer Pebble has written the files.
func checkPebbleFormat(disk vfs.FS, dir string) error {
	text, err := atomicfs.ReadMarker(disk, dir, "format-version")
	if err != nil {
		return nil // Peek has the same error
	}
	if v, err := strconv.ParseUint(text, 10, 64); err == nil && v > uint64(pebble.FormatNewest) {
		return fmt.Errorf("%w %d of its files, this version reads up to %d", ErrFormat, v, pebble.FormatNewest)
	}
	return nil
}

func checkOrphans(disk vfs.FS, dir string) error {
	names, err := disk.List(dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if ext := path.Ext(name); ext == ".sst" || ext == ".blob" {
			return fmt.Errorf("it contains %s, but no %s* file that names the current MANIFEST", name, ManifestMarker)
		}
	}
	return nil
}

func readFile(disk vfs.FS, name string) ([]byte, error) {
	f, err := disk.Open(name)
	if err != nil {
		return nil, err
	}
	raw, err := io.ReadAll(f)
	return raw, errors.Join(err, f.Close())
}

// findDamage returns the offset of an unreadable record that is not torn. Pebble
// syncs each record before it writes the next, so a crash can tear only the last.
func findCorruption(manifest []byte) (at int64, corrupt bool) {
	r := record.NewReader(bytes.NewReader(manifest), 0)
	for {
		at = r.Offset()
		one, err := r.Next()
		if errors.Is(err, io.EOF) {
			return at, false
		}
		if err == nil {
			_, err = io.Copy(io.Discard, one)
		}
		if err != nil {
			return at, recordAfter(manifest, int(at)+1) || !isTorn(manifest, int(at))
		}
	}
}

// A manifest record consists of a chunk in each block that it touches: checksum,
// length, type, data.
const (
	blockBytes  = 32 << 10
	sectorBytes = 512
	chunkHeader = 4 + 2 + 1
	chunkFull   = 1 // the types that begin a record
	chunkFirst  = 2
	chunkLast   = 4 // the highest type
)

// recordAfter reports whether a record begins at or after an offset.
func recordAfter(manifest []byte, from int) bool {
	for ; from+chunkHeader <= len(manifest); from++ {
		rest := manifest[from:]
		kind, size := rest[6], chunkSize(rest)
		if (kind == chunkFull || kind == chunkFirst) && size <= len(rest) && matchesChecksum(rest[:size]) {
			return true
		}
	}
	return false
}

// isTorn reports whether a crash explains why the last record is unreadable: the
// file ends within it, or its part of a sector is all zeros.
func isTorn(manifest []byte, at int) bool {
	for end := at; at < len(manifest); at = end {
		end = min(at-at%blockBytes+blockBytes, len(manifest))
		switch chunk := manifest[at:end]; {
		case len(chunk) < chunkHeader: // padding, or the file ends in the header
		case !matchesChecksum(chunk):
			return end == len(manifest) && isCutShort(chunk, at) || hasZeroSector(chunk, at)
		case chunkSize(chunk) != len(chunk): // the checksum does not cover the length
			return hasZeroSector(chunk, at)
		}
	}
	return true
}

// isCutShort reports whether the chunk at an offset has a possible header, and lacks data.
// Garbage usually has a length beyond the end of the file too.
func isCutShort(chunk []byte, at int) bool {
	kind, size := chunk[6], chunkSize(chunk)
	return chunkFull <= kind && kind <= chunkLast && len(chunk) < size && at%blockBytes+size <= blockBytes
}

func chunkSize(chunk []byte) int { return chunkHeader + int(binary.LittleEndian.Uint16(chunk[4:])) }

func matchesChecksum(chunk []byte) bool {
	sum := crc32.Checksum(chunk[6:], crc32.MakeTable(crc32.Castagnoli))
	return binary.LittleEndian.Uint32(chunk) == (sum>>15|sum<<17)+0xa282ead8 // LevelDB's checksum mask
}

// hasZeroSector reports whether data at an offset of a file is all zeros within one sector.
func hasZeroSector(data []byte, offset int) bool {
	for n := sectorBytes - offset%sectorBytes; len(data) > 0; n = sectorBytes {
		n = min(n, len(data))
		if len(bytes.TrimLeft(data[:n], "\x00")) == 0 {
			return true
		}
		data = data[n:]
	}
	return false
}

// ManifestMarker begins the name of the file that names the current manifest.
const ManifestMarker = "marker.manifest."
