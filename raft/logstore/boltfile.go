// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"

	"go.etcd.io/bbolt"

	"github.com/cleatd/cleat/internal/durable"
)

// boltFile is a bolt file with a checksum, which bbolt has only for its meta pages.
// Each transaction stores it in a bucket of its own:
//
//	transaction ID, 8 bytes | crc32c, 4 bytes; big endian
//
// An older version leaves that bucket as it is, but its writes advance the
// transaction ID. The checksum then does not apply, until the next write here.
//
// The checksum covers all buckets, keys and values, except that of the log it covers
// only the first key and the last entry: each entry has its own.
type boltFile struct {
	db       *bbolt.DB
	verified bool // the file had a checksum when it was opened
}

// checksumBucket is the name of the bucket, and of its only key.
var checksumBucket = []byte("checksum")

// openBoltFile opens a file with the buckets, and creates it if it is missing. It
// does not write to one that exists.
func openBoltFile(path string, buckets ...[]byte) (*boltFile, error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if err := createBoltFile(path, buckets); err != nil {
			return nil, fmt.Errorf("create %s: %w", path, err)
		}
	}
	f := &boltFile{}
	err := CatchPanic(func() (err error) {
		if err := checkBoltFile(path); err != nil {
			return err
		}
		if f.db, err = bbolt.Open(path, 0o600, boltOptions()); err != nil {
			return err
		}
		return f.verify(buckets)
	})
	if err != nil && f.db != nil {
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		return nil, openError(path, err)
	}
	return f, nil
}

// createBoltFile creates a file atomically: a torn one would look corrupt.
func createBoltFile(path string, buckets [][]byte) (err error) {
	if err := os.RemoveAll(path + ".tmp"); err != nil {
		return err
	}
	f := &boltFile{}
	if f.db, err = bbolt.Open(path+".tmp", 0o600, boltOptions()); err != nil {
		return err
	}
	if err := errors.Join(f.createBuckets(buckets), f.Close()); err != nil {
		return err
	}
	return durable.Rename(path+".tmp", path)
}

// checkBoltFile checks the pages. A read-only bbolt holds the lock meanwhile, and
// reads only the meta pages.
func checkBoltFile(path string) (err error) {
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		return err
	}
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: lockTimeout, ReadOnly: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	return checkPages(file, info.Size(), db.Info().PageSize)
}

// verify checks the buckets and the checksum, or creates them in a file whose
// creation by an older version was interrupted.
func (f *boltFile) verify(buckets [][]byte) error {
	isNew := false
	err := f.db.View(func(tx *bbolt.Tx) error {
		if isNew = tx.ID() <= 1; isNew {
			return nil
		}
		for _, name := range buckets {
			if tx.Bucket(name) == nil {
				return fmt.Errorf("corrupt: the bucket %q is missing", name)
			}
		}
		var stored []byte
		if b := tx.Bucket(checksumBucket); b != nil {
			stored = b.Get(checksumBucket)
		}
		want := boltChecksum(tx)
		if f.verified = bytes.HasPrefix(stored, want[:8]); f.verified && !bytes.Equal(stored, want) {
			return errors.New("corrupt: its content does not match its checksum")
		}
		return nil
	})
	if err != nil || !isNew {
		return err
	}
	return f.createBuckets(buckets)
}

func (f *boltFile) createBuckets(buckets [][]byte) error {
	return f.update(func(tx *bbolt.Tx) error {
		for _, name := range buckets {
			if _, err := tx.CreateBucket(name); err != nil {
				return err
			}
		}
		return nil
	})
}

// update commits a change together with the checksum.
func (f *boltFile) update(change func(*bbolt.Tx) error) error {
	return f.db.Update(func(tx *bbolt.Tx) error {
		if err := change(tx); err != nil {
			return err
		}
		b, err := tx.CreateBucketIfNotExists(checksumBucket)
		if err != nil {
			return err
		}
		return b.Put(checksumBucket, boltChecksum(tx))
	})
}

func (f *boltFile) put(bucket, key, value []byte) error {
	return f.update(func(tx *bbolt.Tx) error { return tx.Bucket(bucket).Put(key, value) })
}

// get returns nil for a missing key.
func (f *boltFile) get(bucket, key []byte) (value []byte, err error) {
	err = f.db.View(func(tx *bbolt.Tx) error {
		value = bytes.Clone(tx.Bucket(bucket).Get(key))
		return nil
	})
	return value, err
}

func (f *boltFile) Close() error { return f.db.Close() }

func boltChecksum(tx *bbolt.Tx) []byte {
	var sum uint32
	add := func(parts ...[]byte) {
		for _, part := range parts {
			sum = crc32.Update(sum, crcTable, binary.BigEndian.AppendUint32(nil, uint32(len(part))))
			sum = crc32.Update(sum, crcTable, part)
		}
	}
	buckets := tx.Cursor()
	for name, _ := buckets.First(); name != nil; name, _ = buckets.Next() {
		if bytes.Equal(name, checksumBucket) {
			continue
		}
		c := tx.Bucket(name).Cursor()
		key, value := c.First()
		add(name, key)
		if key != nil && bytes.Equal(name, logsBucket) { // Last may not return in a bucket that tx has emptied
			add(c.Last())
			continue
		}
		for ; key != nil; key, value = c.Next() {
			add(key, value)
		}
	}
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, uint64(tx.ID())), sum)
}
