// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/keyfile"
)

// Kind says what a change does to its key.
type Kind string

// The kinds of changes.
const (
	Added   Kind = "added"
	Changed Kind = "changed"
	Deleted Kind = "deleted"
)

// Counts are the numbers of changes by kind.
type Counts struct {
	Added   int `json:"added"`
	Changed int `json:"changed"`
	Deleted int `json:"deleted"`
}

// Add counts one change.
func (n *Counts) Add(kind Kind) {
	switch kind {
	case Added:
		n.Added++
	case Changed:
		n.Changed++
	case Deleted:
		n.Deleted++
	}
}

// Total returns the number of all changes.
func (n Counts) Total() int { return n.Added + n.Changed + n.Deleted }

// String returns the last line of a difference.
func (n Counts) String() string {
	if n.Total() == 0 {
		return "No changes"
	}
	return fmt.Sprintf("%d added, %d changed, %d deleted", n.Added, n.Changed, n.Deleted)
}

// Change is the difference of one key.
type Change struct {
	Kind     Kind
	Key      string
	Old, New []byte
	Seen     int64 // the mod revision of Old; zero if the key is added
	Lease    int64 // of Old
}

func changeOf(kind Kind, old *mvccpb.KeyValue, value []byte) Change {
	return Change{kind, string(old.GetKey()), old.GetValue(), value, old.GetModRevision(), old.GetLease()}
}

// Diff calls fn, in key order, with the changes that turn one source into the other. It
// holds a few chunks of each, and stops at fn's first error. If the prefixes differ, the
// changes have the first one.
func Diff(ctx context.Context, from, to Source, fn func(Change) error) error {
	folder, err := mayBeFolder(ctx, from, to)
	if err != nil {
		return err
	}
	return diff(ctx, from, to, func(c Change) error {
		if err := cmp.Or(CheckKey(from.Prefix, c.Key), CheckKey(to.Prefix, to.Prefix+c.Key[len(from.Prefix):])); folder && err != nil {
			return err
		}
		return fn(c)
	})
}

func diff(ctx context.Context, from, to Source, fn func(Change) error) error {
	left, right := from.cursor(), to.cursor()
	defer left.closeStream()
	defer right.closeStream()
	for {
		a, err := left.peek(ctx)
		if err != nil {
			return err
		}
		b, err := right.peek(ctx)
		if err != nil || a == nil && b == nil {
			return err
		}
		order := 0
		if a != nil && b != nil {
			order = bytes.Compare(a.Key[len(from.Prefix):], b.Key[len(to.Prefix):])
		}
		switch {
		case b == nil || order < 0:
			err = fn(changeOf(Deleted, a, nil))
			left.advance()
		case a == nil || order > 0:
			err = fn(Change{Kind: Added, Key: from.Prefix + string(b.Key[len(to.Prefix):]), New: b.Value})
			right.advance()
		default:
			if !bytes.Equal(a.Value, b.Value) {
				err = fn(changeOf(Changed, a, b.Value))
			}
			left.advance()
			right.advance()
		}
		if err != nil {
			return err
		}
	}
}

// Plan turns a snapshot into the content of a file.
type Plan struct {
	Changes []Change // in key order
	Kept    []string // keys that only pruning would delete
	Leased  int      // keys on leases that the file does not have
	Theirs  []string // keys that a merge has left as others changed them
}

// Plan compares the snapshot with a file's entries, which it places below its own prefix.
// With prune, it deletes the keys that the file does not have. It fails if the end of the
// prefix is ambiguous.
func (content *Content) Plan(f *keyfile.File, prune bool) (*Plan, error) {
	p, records := new(Plan), content.Records
	for _, entry := range f.Entries {
		key := content.Prefix + entry.Name
		if key == "" {
			return nil, errors.New("an empty name below an empty prefix is not a valid key")
		}
		for ; len(records) > 0 && string(records[0].Key) < key; records = records[1:] {
			p.addUnlisted(records[0], prune)
		}
		if len(records) == 0 || string(records[0].Key) != key {
			p.Changes = append(p.Changes, Change{Kind: Added, Key: key, New: entry.Value})
			continue
		}
		if !bytes.Equal(records[0].Value, entry.Value) {
			p.Changes = append(p.Changes, changeOf(Changed, records[0], entry.Value))
		}
		records = records[1:]
	}
	for _, record := range records {
		p.addUnlisted(record, prune)
	}
	return p, content.checkChanges(p.Changes, f)
}

func (p *Plan) addUnlisted(record *mvccpb.KeyValue, prune bool) {
	switch {
	case record.GetLease() != 0:
		p.Leased++
	case prune:
		p.Changes = append(p.Changes, changeOf(Deleted, record, nil))
	default:
		p.Kept = append(p.Kept, string(record.Key))
	}
}

// Unseen returns the keys that the file does not have and that were written after its revision.
// It omits keys on leases, as an export does.
func (content *Content) Unseen(f *keyfile.File) (keys []string) {
	entries := f.Entries
	for _, record := range content.Records {
		name := string(record.Key[len(content.Prefix):])
		for len(entries) > 0 && entries[0].Name < name {
			entries = entries[1:]
		}
		if record.Lease == 0 && record.ModRevision > f.Revision && (len(entries) == 0 || entries[0].Name != name) {
			keys = append(keys, string(record.Key))
		}
	}
	return keys
}

// Writes returns the puts and then the deletes, each in key order. So a renamed key is not
// lost if only the first of several transactions succeed.
func (p *Plan) Writes() []Write {
	var puts, deletes []Write
	for _, c := range p.Changes {
		if c.Kind == Deleted {
			deletes = append(deletes, Write{Key: c.Key, Delete: true, Seen: c.Seen})
		} else {
			puts = append(puts, Write{Key: c.Key, Value: c.New, Lease: clientv3.LeaseID(c.Lease), Seen: c.Seen})
		}
	}
	return append(puts, deletes...)
}
