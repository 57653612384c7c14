// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/internal/filesystem"
)

// LiveFiles returns the current manifest, its tables and blob files, and Pebble's options.
func (d *DB) LiveFiles() (files []filesystem.DiskFile, _ error) {
	var paths []string
	if err := d.UnlessHalted(func() (err error) { paths, err = d.listedPaths(); return err }); err != nil {
		return nil, err
	}
	desc, err := pebble.Peek(d.dir, d.FS.Unwrap())
	if err != nil || !desc.Exists { // a listing may miss a marker that is being replaced
		return nil, cmp.Or(err, fmt.Errorf("no marker in %s names the manifest", d.dir))
	}
	for _, name := range append(paths, desc.ManifestFilename, desc.OptionsFilename) {
		if name != "" {
			files = append(files, filesystem.DiskFile{
				Path:   name,
				Verify: func(t filesystem.Throttle) error { return d.VerifyFile(name, t) },
			})
		}
	}
	return files, nil
}

// listedPaths returns the tables and blob files of the current version. Only DebugCurrentVersion
// names blob files, and it takes no reference: an iterator on the same version holds one.
func (d *DB) listedPaths() (paths []string, _ error) {
	for {
		version := d.DebugCurrentVersion()
		reference, err := d.NewReadIter(nil)
		if err != nil {
			return nil, err
		}
		if version != d.DebugCurrentVersion() {
			_ = reference.Close() // it has read nothing
			continue
		}
		for _, level := range version.Levels {
			for table := range level.All() {
				paths = append(paths, d.Path(table.TableBacking.DiskFileNum.String()+".sst"))
			}
		}
		for blob := range version.BlobFiles.All() {
			paths = append(paths, d.Path(blob.Physical.FileNum.String()+".blob"))
		}
		slices.Sort(paths)
		return slices.Compact(paths), reference.Close() // virtual tables share files
	}
}

// VerifyFile checks a file of the kind that its name has.
func (d *DB) VerifyFile(name string, throttle filesystem.Throttle) (err error) {
	f, err := d.FS.Unwrap().Open(name) // d.FS would stop the store at a corrupt blob file
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return filesystem.ReadFromDisk(f, throttle, func(r io.ReaderAt) error {
		file, err := sstable.NewSimpleReadable(uncachedFile{f, r})
		switch {
		case err != nil:
			return err
		case path.Ext(name) == ".sst":
			return VerifyTable(file, d.Options.MakeReaderOptions())
		case path.Ext(name) == ".blob":
			return VerifyBlobFile(file)
		}
		raw := make([]byte, file.Size()) // later appends may not be on the disk yet
		if err := file.ReadAt(context.Background(), raw, 0); err != nil {
			return err
		}
		if strings.HasPrefix(path.Base(name), "OPTIONS") { // it has no checksum; Open makes this check
			return d.Options.CheckCompatibility(d.dir, string(raw))
		}
		return VerifyManifest(raw)
	})
}

type uncachedFile struct {
	vfs.File
	reader io.ReaderAt
}

func (f uncachedFile) ReadAt(p []byte, at int64) (int, error) { return f.reader.ReadAt(p, at) }
