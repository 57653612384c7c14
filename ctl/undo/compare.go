// SPDX-License-Identifier: Apache-2.0

// Package undo puts a range of keys back as it was at an earlier revision.
//
//	Load      takes the earlier revision from a backup instead of the cluster's history
//	Compare   reads the range at both revisions and returns what differs
//	Changed   tells what others have changed since
//	Apply     writes the difference, in as few transactions as the limits allow
//
// The invariant: unless it is forced, no transaction overwrites a change that
// Compare has not seen. Each one compares the revisions of its keys. So an
// interrupted Apply can be repeated from the beginning, which then finds less to
// do.
//
// A key that is on a lease in either state belongs to a running client, and is never written.
// Deleting it would depose the holder of a lock. Putting it back without its lease would block the
// lock forever, and so would putting it back with a lease that is still alive: an unlock deletes
// the key, but its client keeps the lease.
//
// It uses only etcd's API. Package ctl above shows the difference and asks.
package undo

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"regexp"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/plan"
)

// Client is the part of etcd's client that an undo needs.
type Client interface {
	Get(ctx context.Context, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error)
	Txn(ctx context.Context) clientv3.Txn
}

// Range selects keys as etcd's requests do.
type Range struct{ Key, End string }

// Undo reads and writes one range.
type Undo struct {
	Client  Client
	Range   Range
	To      int64          // the revision to go back to
	From    int64          // the revision to go back from; zero: the current one. Load needs zero.
	Timeout time.Duration  // of each request
	Match   *regexp.Regexp // if set, it selects the keys of the range

	// Progress is called with the number of keys that were read or written since
	// the last call.
	Progress func(keys int)

	backup backup // nil: the revision To is in the cluster's history
}

// Difference is what has to change so that the range is as it was.
type Difference struct {
	Seen    int64    // the revision that was compared
	Changes []Change // in key order
	Leased  int      // keys that differ, but are left alone because they have or had a lease

	keys []entry // of the range, as they were compared
}

// Change puts one key back. The key was missing at the old revision if Old is
// nil, and is missing now if Seen is zero. From a backup, Old has only the lease and
// the create revision.
type Change struct {
	Key  string
	Old  *mvccpb.KeyValue
	Seen int64 // the revision of the key's present value

	stored *io.SectionReader // the value from a backup
	added  int64             // the create revision of a key to delete
}

// Kind of a change.
type Kind int

// The kinds: a deleted key comes back, a changed one gets its old value, and an
// added one is deleted.
const (
	Restore Kind = iota
	Revert
	Delete
)

// Kind returns what the change does to the key.
func (c Change) Kind() Kind {
	switch {
	case c.Old == nil:
		return Delete
	case c.Seen == 0:
		return Restore
	}
	return Revert
}

// entry is a key with the revisions of its creation and of its value.
type entry struct {
	key          string
	created, mod int64
	leased       bool // always false in a list from etcd 3.7, so what is written does not depend on it
}

func entryOf(r *mvccpb.KeyValue) entry {
	return entry{string(r.GetKey()), r.GetCreateRevision(), r.GetModRevision(), r.GetLease() != 0}
}

// Compare reads the range at the revisions To and From. It reads
// values only of keys that have changed in between, except after Load.
func (u *Undo) Compare(ctx context.Context) (*Difference, error) {
	if u.backup != nil {
		return u.compareWithBackup(ctx)
	}
	old, _, err := u.list(ctx, u.To)
	if err != nil {
		return nil, err
	}
	now, seen, err := u.list(ctx, u.From)
	if err != nil {
		return nil, err
	}
	d := &Difference{Seen: seen, keys: now}
	var oldChanged, nowChanged []span // runs of neighbours that have changed
	for i, j := 0, 0; i < len(old) || j < len(now); {
		switch {
		case j == len(now) || i < len(old) && old[i].key < now[j].key:
			d.Changes = append(d.Changes, Change{Key: old[i].key})
			oldChanged = addTo(oldChanged, i)
			i++
		case i == len(old) || now[j].key < old[i].key:
			d.Changes = append(d.Changes, Change{Key: now[j].key, Seen: now[j].mod, added: now[j].created})
			nowChanged = addTo(nowChanged, j)
			j++
		default:
			if old[i].mod != now[j].mod {
				d.Changes = append(d.Changes, Change{Key: old[i].key, Seen: now[j].mod})
				oldChanged, nowChanged = addTo(oldChanged, i), addTo(nowChanged, j)
			}
			i, j = i+1, j+1
		}
	}
	if err := u.walkChanges(ctx, d.Changes, old, oldChanged, u.To, func(c *Change, r *mvccpb.KeyValue) { c.Old = r }); err != nil {
		return nil, err
	}
	return d, u.dropEqualAndLeased(ctx, d, now, nowChanged)
}

// span is a part of a list: from first to last.
type span struct{ first, last int }

func addTo(spans []span, i int) []span {
	if n := len(spans); n > 0 && spans[n-1].last == i-1 {
		spans[n-1].last = i
		return spans
	}
	return append(spans, span{i, i})
}

// walkChanges reads the spans of a list at a revision, and calls fn with each record and
// its change.
func (u *Undo) walkChanges(ctx context.Context, changes []Change, list []entry, spans []span, revision int64, fn func(*Change, *mvccpb.KeyValue)) error {
	at := 0
	for _, s := range spans {
		keys := Range{Key: list[s.first].key, End: list[s.last].key + "\x00"}
		_, err := u.walk(ctx, keys, revision, false, func(records []*mvccpb.KeyValue) {
			for _, r := range records {
				for changes[at].Key != string(r.GetKey()) {
					at++
				}
				fn(&changes[at], r)
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// dropEqualAndLeased removes the changes of keys that are as they were again, and of those that
// have or had a lease.
func (u *Undo) dropEqualAndLeased(ctx context.Context, d *Difference, now []entry, changed []span) error {
	equal, leased := map[string]bool{}, map[string]bool{}
	err := u.walkChanges(ctx, d.Changes, now, changed, d.Seen, func(c *Change, r *mvccpb.KeyValue) {
		if c.Old != nil && bytes.Equal(c.Old.GetValue(), r.GetValue()) && c.Old.GetLease() == r.GetLease() {
			equal[c.Key] = true
		}
		if r.GetLease() != 0 {
			leased[c.Key] = true
		}
	})
	if err != nil {
		return err
	}
	d.Changes = slices.DeleteFunc(d.Changes, func(c Change) bool { return equal[c.Key] })
	d.dropLeased(leased)
	return nil
}

// dropLeased removes and counts the changes of the keys that had a lease, and of those that have one now.
func (d *Difference) dropLeased(now map[string]bool) {
	all := len(d.Changes)
	d.Changes = slices.DeleteFunc(d.Changes, func(c Change) bool { return c.Old.GetLease() != 0 || now[c.Key] })
	d.Leased = all - len(d.Changes)
}

// Changed returns the keys that others have changed since the comparison. It needs no history.
// Keys on leases come and go, so they count only where the undo would write.
func (u *Undo) Changed(ctx context.Context, d *Difference) ([]string, error) {
	now, _, err := u.list(ctx, 0)
	if err != nil {
		return nil, err
	}
	revisions := map[string]int64{}
	for _, e := range d.keys {
		if !e.leased {
			revisions[e.key] = e.mod
		}
	}
	var changed []string
	for _, e := range now {
		if _, written := slices.BinarySearchFunc(d.Changes, Change{Key: e.key}, keyOrder); e.leased && !written {
			delete(revisions, e.key)
			continue
		}
		if revisions[e.key] != e.mod {
			changed = append(changed, e.key)
		}
		delete(revisions, e.key)
	}
	changed = slices.AppendSeq(changed, maps.Keys(revisions))
	slices.Sort(changed)
	return changed, nil
}

// list returns the keys of the range at a revision, and that revision; zero is
// the current one.
func (u *Undo) list(ctx context.Context, revision int64) (entries []entry, at int64, err error) {
	at, err = u.walk(ctx, u.Range, revision, true, func(records []*mvccpb.KeyValue) {
		for _, r := range records {
			entries = append(entries, entryOf(r))
		}
	})
	return entries, at, err
}

// walk calls fn with the selected records of a range, in pages, and returns the revision of
// the first page. If that is the current one and is compacted meanwhile, the walk continues
// at a newer one: writes are guarded by each key's own revision.
func (u *Undo) walk(ctx context.Context, r Range, revision int64, keysOnly bool, fn func([]*mvccpb.KeyValue)) (first int64, err error) {
	pages := plan.Pager{Client: u.Client, Timeout: u.Timeout, Key: r.Key, End: r.End, Revision: revision, KeysOnly: keysOnly}
	for !pages.Done {
		records, err := pages.Next(ctx)
		if errors.Is(err, rpctypes.ErrCompacted) && revision == 0 && pages.Revision != 0 {
			pages.Revision = 0
			continue
		}
		if err != nil {
			return 0, err
		}
		first = cmp.Or(first, pages.Revision)
		u.Progress(len(records))
		fn(slices.DeleteFunc(records, func(r *mvccpb.KeyValue) bool { return !u.matches(r.GetKey()) }))
	}
	return first, nil
}

func (u *Undo) matches(key []byte) bool { return u.Match == nil || u.Match.Match(key) }
