// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Overlay lets Pebble open a version of a store without changing it. Pebble runs in a
// scratch directory, which has a copy of the manifest and an empty file for each table and
// blob file. Those are read from the source, and every failure to read them is a
// ErrCorruptFile.
type Overlay struct {
	vfs.FS
	source, name string
	manifest     []byte
	files        map[string]bool // the files that the manifest lists
}

// maxVersions limits the search for older versions. Pebble deletes their files soon.
const maxVersions = 64

// Overlays returns the versions of the store in a directory, newest first: each prefix of a
// manifest is a state that a crash could have left. Only the first may lack files.
func Overlays(source string) (all []*Overlay) {
	entries, _ := os.ReadDir(source) // without a directory there is no version
	slices.SortFunc(entries, func(a, b os.DirEntry) int {
		if longer := len(b.Name()) - len(a.Name()); longer != 0 {
			return longer
		}
		return strings.Compare(b.Name(), a.Name())
	})
	tried := 0
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), "MANIFEST-") {
			continue
		}
		manifest, _ := os.ReadFile(filepath.Join(source, e.Name())) // its readable part
		for _, end := range slices.Backward(versionEnds(manifest)) {
			tried++
			if tried > maxVersions {
				return all
			}
			o := &Overlay{FS: vfs.Default, source: source, name: e.Name(), manifest: manifest[:end]}
			if o.listFiles() == nil && (len(all) == 0 || o.hasAllFiles()) {
				all = append(all, o)
			}
		}
	}
	return all
}

// versionEnds returns the offsets after the readable records of a manifest, except for the
// first record, which lacks the sequence number. It corrects flipped bits in place.
func versionEnds(manifest []byte) (ends []int64) {
	const blockBytes = 32 << 10
	for block := range slices.Chunk(manifest, blockBytes) {
		for size := correctChunk(block); size > 0; size = correctChunk(block) {
			block = block[size:]
		}
	}
	for r := record.NewReader(bytes.NewReader(manifest), 0); ; ends = append(ends, r.Offset()) {
		one, err := r.Next()
		if err == nil {
			_, err = io.Copy(io.Discard, one)
		}
		if err != nil {
			return ends[min(1, len(ends)):]
		}
	}
}

// correctChunk returns the size of the first chunk of a manifest's block, or zero unless it
// matches its checksum with at most one bit flipped.
//
//	checksum 4 | length 2 | type 1 | data
func correctChunk(block []byte) int {
	const header = 7
	if len(block) < header {
		return 0
	}
	size := func() int { return header + int(binary.LittleEndian.Uint16(block[4:])) }
	intact := func() bool { return size() <= len(block) && matches(block[header-1:size()], block) }
	if intact() {
		return size()
	}
	for bit := range 8 * min(size(), len(block)) {
		block[bit/8] ^= 1 << (bit % 8)
		if intact() {
			return size()
		}
		block[bit/8] ^= 1 << (bit % 8)
	}
	return 0
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// matches reports whether sum begins with LevelDB's masked checksum of data.
func matches(data, sum []byte) bool {
	crc := crc32.Checksum(data, castagnoli)
	return binary.LittleEndian.Uint32(sum) == (crc>>15|crc<<17)+0xa282ead8
}

func (o *Overlay) listFiles() error {
	memory := vfs.NewMem()
	if err := o.Populate(memory, ""); err != nil {
		return err
	}
	db, err := pebble.Open("", &pebble.Options{
		ReadOnly:                true,
		DisableConsistencyCheck: true,
		FS:                      memory,
		Logger:                  silent{pebble.DefaultLogger},
		Comparer:                &cockroachkvs.Comparer,
		KeySchema:               cockroachkvs.KeySchema.Name,
		KeySchemas:              sstable.MakeKeySchemas(&cockroachkvs.KeySchema),
	})
	if err != nil {
		return err
	}
	o.files = listedFiles(db)
	return db.Close()
}

type silent struct{ pebble.Logger }

func (silent) Infof(string, ...any) {}

func (o *Overlay) hasAllFiles() bool {
	for name := range o.files {
		if _, err := o.Stat(filepath.Join(o.source, name)); err != nil {
			return false
		}
	}
	return true
}

// Populate fills an empty scratch directory. A file that the source lacks gets a
// placeholder too, because Pebble panics over a missing blob file.
func (o *Overlay) Populate(disk vfs.FS, dir string) (err error) {
	write := func(name string, data []byte) {
		if err != nil { // after an I/O error, the next write may hang
			return
		}
		var f vfs.File
		f, err = disk.Create(disk.PathJoin(dir, name), vfs.WriteCategoryUnspecified)
		if err == nil {
			_, err = f.Write(bytes.Clone(data)) // Write may change its argument
			err = errors.Join(err, f.Close())
		}
	}
	write(o.name, o.manifest)
	write(ManifestMarker+"000001."+o.name, nil)
	write("marker.format-version.000001."+pebble.FormatNewest.String(), nil)
	write(SalvageFile, nil)
	for name := range o.files {
		write(name, nil)
	}
	return err
}

// Open opens the source's file in place of a placeholder.
func (o *Overlay) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	if !o.files[filepath.Base(name)] {
		return o.FS.Open(name, options...)
	}
	name = filepath.Join(o.source, filepath.Base(name))
	info, err := o.Stat(name)
	var f vfs.File
	if err == nil {
		f, err = o.FS.Open(name)
	}
	if err != nil {
		return nil, unreadable(name, err)
	}
	return sourceFile{f, name, info.Size()}, nil
}

// sourceFile verifies each block before Pebble does, which would search a corrupt one for a
// flipped bit at every read. Pebble reads one block with its trailer, or the footer.
type sourceFile struct {
	vfs.File
	name string
	size int64
}

func (f sourceFile) ReadAt(p []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(p, at)
	if err == nil && at+int64(n) < f.size && (n < 4 || !matches(p[:n-4], p[n-4:])) {
		err = fmt.Errorf("the block at byte %d does not match its checksum", at)
	}
	if err != nil {
		return 0, unreadable(f.name, err)
	}
	return n, nil
}

func unreadable(name string, cause error) error {
	return MarkFile(fmt.Errorf("read %s: %v", name, cause)) // not %w: an I/O error would fail the store
}
