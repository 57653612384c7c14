// SPDX-License-Identifier: Apache-2.0

package undo

import (
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/backup/file"
)

// backup is the range as a snapshot has it. A snapshot is in the order of the changes, and an
// undo writes in another, so the values are copied to a file and indexed by key.
type backup map[string]record

type record struct {
	value   *io.SectionReader
	hash    [sha256.Size]byte
	lease   int64
	created int64
}

// Load makes Compare and Apply use the last state of a snapshot, whose revision is To. It
// copies the range's values to scratch, an empty file that must stay open, and returns how
// many of the keys the revision To deleted.
func (u *Undo) Load(snapshot *file.Reader, scratch *os.File) (deleted int64, err error) {
	u.backup = backup{}
	values, offset := bufio.NewWriterSize(scratch, 1<<20), int64(0)
	err = snapshot.Walk(file.Key, func(position, encoded []byte) error {
		revision, _, tombstone, err := file.ParseRevision(position)
		if err != nil {
			return err
		}
		var r mvccpb.KeyValue
		if err := proto.Unmarshal(encoded, &r); err != nil {
			return fmt.Errorf("%w: revision %d: %w", file.ErrDamaged, revision, err)
		}
		u.Progress(1)
		key, size := string(r.GetKey()), int64(len(r.GetValue()))
		if !u.Range.contains(key) || !u.matches(r.GetKey()) {
			return nil
		}
		if tombstone {
			delete(u.backup, key)
			if revision == u.To {
				deleted++
			}
			return nil
		}
		u.backup[key] = record{io.NewSectionReader(scratch, offset, size), sha256.Sum256(r.GetValue()), r.GetLease(), r.GetCreateRevision()}
		offset += size
		_, err = values.Write(r.GetValue())
		return err
	})
	if err != nil {
		return 0, err
	}
	return deleted, values.Flush()
}

func (r Range) contains(key string) bool {
	if r.End == "" {
		return key == r.Key
	}
	return key >= r.Key && (key < r.End || r.End == "\x00")
}

// compareWithBackup compares all values: the backup may have another history, in which the
// same revision is another change.
func (u *Undo) compareWithBackup(ctx context.Context) (d *Difference, err error) {
	d = new(Difference)
	leased := map[string]bool{} // has each key that exists now
	d.Seen, err = u.walk(ctx, u.Range, 0, false, func(records []*mvccpb.KeyValue) {
		for _, now := range records {
			key := string(now.GetKey())
			old, found := u.backup[key]
			d.keys = append(d.keys, entryOf(now))
			leased[key] = now.GetLease() != 0
			if !found || old.hash != sha256.Sum256(now.GetValue()) || old.lease != now.GetLease() {
				d.Changes = append(d.Changes, u.backup.change(key, now))
			}
		}
	})
	if err != nil {
		return nil, err
	}
	for key := range u.backup {
		if _, exists := leased[key]; !exists {
			d.Changes = append(d.Changes, u.backup.change(key, nil))
		}
	}
	slices.SortFunc(d.Changes, keyOrder)
	d.dropLeased(leased)
	if len(u.backup) == 0 && len(d.Changes) > 0 {
		return nil, errors.New("the backup has none of these keys, so all would be deleted: " +
			"choose another backup or moment, or use cleatctl del")
	}
	return d, nil
}

// change returns what puts a key back. now is nil if the key is missing.
func (b backup) change(key string, now *mvccpb.KeyValue) Change {
	c := Change{Key: key, Seen: now.GetModRevision(), added: now.GetCreateRevision()}
	if old, found := b[key]; found {
		c.Old, c.stored = &mvccpb.KeyValue{Lease: old.lease, CreateRevision: old.created}, old.value
	}
	return c
}
