// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"sync"

	"go.etcd.io/bbolt"

	"github.com/cleatd/cleat/internal/durable"
)

// boltFile keeps the checksum of a bolt file, which bbolt has only for its meta pages.
// The libraries cannot add one to their transactions, so it is in a file of its own,
// which is overwritten after each commit and never synced. Sizes are in bytes, and
// numbers are big endian:
//
//	transaction ID 8 | crc32c of the content 4 | crc32c of these 12 bytes 4
//
// The checksum applies only if it is intact and names the bolt file's current
// transaction. After a crash, a failed write or a write by an older version it may
// not; it then lapses until the next open or commit.
type boltFile struct {
	path     string
	pageSize int

	mu sync.Mutex // held from a commit until its checksum is written: the next commit reuses pages
}

const checksumSuffix = ".sum"

// boltChecksum is the checksum of the content after a transaction.
type boltChecksum struct {
	transaction uint64
	content     uint32
}

func (c boltChecksum) encode() []byte {
	b := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, c.transaction), c.content)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, crcTable))
}

// decodeChecksum ignores further bytes, which overwriting would not remove.
func decodeChecksum(b []byte) (c boltChecksum, intact bool) {
	if len(b) < 16 || binary.BigEndian.Uint32(b[12:]) != crc32.Checksum(b[:12], crcTable) {
		return c, false
	}
	return boltChecksum{binary.BigEndian.Uint64(b), binary.BigEndian.Uint32(b[8:])}, true
}

// checkBoltFile refuses a file that is corrupt or lacks one of the buckets, and does
// not change its content. It accepts a missing file.
func checkBoltFile(path string, buckets ...string) (*boltFile, error) {
	f := &boltFile{path: path, pageSize: os.Getpagesize()} // as bbolt creates it
	if err := CatchPanic(func() error { return f.check(buckets) }); err != nil {
		return nil, openError(path, err)
	}
	return f, nil
}

func (f *boltFile) check(buckets []string) (err error) {
	info, err := os.Stat(f.path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() == 0 {
		return f.verify(boltChecksum{})
	}
	// A read-only bbolt holds the lock, and has read only the meta pages so far.
	db, err := bbolt.Open(f.path, 0o600, &bbolt.Options{Timeout: lockTimeout, ReadOnly: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	f.pageSize = db.Info().PageSize
	if err := f.read(checkPages); err != nil {
		return err
	}
	if err := db.View(func(tx *bbolt.Tx) error { return checkBuckets(tx, buckets) }); err != nil {
		return err
	}
	current, err := f.checksum()
	if err != nil {
		return err
	}
	if err := f.verify(current); err != nil {
		return err
	}
	return f.sync()
}

// sync makes the last commit durable before anything builds on it. A process may have
// been killed between that commit's write and its fsync. If the fsync failed, Linux
// stores the meta page only after another write; bbolt has synced the other pages first.
func (f *boltFile) sync() error {
	file, err := os.OpenFile(f.path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	metas := make([]byte, 2*f.pageSize)
	if _, err = file.ReadAt(metas, 0); err == nil {
		_, err = file.WriteAt(metas, 0)
	}
	return errors.Join(err, file.Sync(), file.Close())
}

// checkBuckets keeps raft-boltdb from replacing a bucket whose name is corrupt by an
// empty one. A file has none before its first commit, at which an older version may
// have crashed.
func checkBuckets(tx *bbolt.Tx, names []string) error {
	for _, name := range names {
		if tx.ID() > 1 && tx.Bucket([]byte(name)) == nil {
			return fmt.Errorf("corrupt: the bucket %q is missing", name)
		}
	}
	return nil
}

func (f *boltFile) verify(current boltChecksum) error {
	data, _ := os.ReadFile(f.path + checksumSuffix) // an unreadable checksum lapses
	switch stored, intact := decodeChecksum(data); {
	case !intact:
	case stored.transaction > current.transaction:
		// The bolt file was replaced, and will reach that transaction with other content.
		_ = durable.Remove(f.path + checksumSuffix) // it is overwritten next, though not durably
	case stored.transaction == current.transaction && stored != current:
		return errors.New("corrupt: its content does not match its checksum")
	}
	return nil
}

func (f *boltFile) write(commit func() error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := commit(); err != nil {
		return err
	}
	_ = f.storeChecksum() // the commit is durable; a checksum that is torn or older lapses
	return nil
}

func (f *boltFile) storeChecksum() error {
	current, err := f.checksum()
	if err != nil {
		return err
	}
	file, err := os.OpenFile(f.path+checksumSuffix, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(current.encode())
	return errors.Join(err, file.Close())
}

// close keeps the store's lock on the file until the last checksum is written.
func (f *boltFile) close(store io.Closer) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return store.Close()
}

func (f *boltFile) read(use func(file io.ReaderAt, size int64, pageSize int) error) (err error) {
	file, err := os.Open(f.path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	return use(file, info.Size(), f.pageSize)
}

func (f *boltFile) checksum() (c boltChecksum, err error) {
	err = f.read(func(file io.ReaderAt, size int64, pageSize int) (err error) {
		c, err = sumPages(file, size, pageSize)
		return err
	})
	return c, err
}
