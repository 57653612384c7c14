// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"io"
	"path"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// openBytes is more than Pebble writes to open a store.
const openBytes = 16 << 20

// RemoveOrphans deletes the tables and blob files that the manifest does not list, if the
// disk is nearly full. A failed flush or compaction leaves them. Pebble deletes the same
// files when it opens a store, but only after it has written a new manifest. It also
// deletes the temporary directories below dir.
func RemoveOrphans(dir string, p *pebble.Options, temporary []string) (err error) {
	disk := p.FS
	if usage, err := disk.GetDiskUsage(dir); err != nil || usage.AvailBytes >= openBytes {
		return nil
	}
	desc, err := pebble.Peek(dir, disk)
	if err != nil || !desc.Exists {
		return err
	}
	db, err := pebble.Open(dir, &pebble.Options{ // it holds the lock, and fails if a listed file is missing
		ReadOnly: true, FS: disk, Comparer: p.Comparer, KeySchema: p.KeySchema, KeySchemas: p.KeySchemas, Logger: p.Logger,
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	for _, name := range temporary {
		if err := disk.RemoveAll(disk.PathJoin(dir, name)); err != nil {
			return err
		}
	}
	// After a power loss, an edit that was not synced would be gone, and its input needed.
	if err := errors.Join(storeAgain(disk, desc.ManifestFilename), syncOpened(disk.OpenDir(dir))); err != nil {
		return err
	}
	names, err := disk.List(dir)
	if err != nil {
		return err
	}
	listed := listedFiles(db)
	for _, name := range names {
		ext := path.Ext(name)
		_, err := strconv.ParseUint(strings.TrimSuffix(name, ext), 10, 64)
		if err != nil || ext != ".sst" && ext != ".blob" || listed[name] {
			continue
		}
		if err := disk.Remove(disk.PathJoin(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// listedFiles returns the names of the tables and blob files in the manifest.
func listedFiles(db *pebble.DB) map[string]bool {
	listed := map[string]bool{}
	version := db.DebugCurrentVersion() // no other call names the blob files
	for _, level := range version.Levels {
		for table := range level.All() {
			listed[table.TableBacking.DiskFileNum.String()+".sst"] = true
		}
	}
	for blob := range version.BlobFiles.All() {
		listed[blob.Physical.FileNum.String()+".blob"] = true
	}
	return listed
}

// storeAgain writes a file's content in place, and syncs it. After a failed fsync, Linux
// stores it only then.
func storeAgain(disk vfs.FS, name string) error {
	f, err := disk.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	data, err := io.ReadAll(f)
	if err == nil {
		_, err = f.WriteAt(data, 0)
	}
	return errors.Join(err, syncOpened(f, nil))
}

func syncOpened(f vfs.File, err error) error {
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
