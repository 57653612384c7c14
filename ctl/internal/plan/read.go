// SPDX-License-Identifier: Apache-2.0

// Package plan compares the keys below a prefix with a file, another cluster or an earlier
// revision.
//
//	Source.Read ─► Snapshot ─ File ─► keyfile.File, which a user edits
//	Snapshot.Plan(file)     ─► Plan ─ Writes ─► guarded.Writer
//	Diff(source, source)    ─► a stream of changes
//
// The invariant: each write of a plan is conditional on the key's revision in the snapshot.
// A plan from the snapshot that the user edited therefore merges with what others did to
// other keys.
//
// A key on a lease belongs to a running client: a plan never prunes it, and keeps its lease.
package plan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/internal/guarded"
	"github.com/cleatd/cleat/ctl/internal/keyfile"
)

// ErrTooLarge means that a prefix exceeds a [Limit].
var ErrTooLarge = errors.New("the prefix is too large")

// Source is a prefix of a cluster at a revision.
type Source struct {
	Client   guarded.Client
	Prefix   string
	Context  string         // if set, errors name it
	Revision int64          // zero: the current one
	Timeout  time.Duration  // of each request; zero: none
	Progress func(keys int) // if set, it is called after each page
}

func (s Source) String() string {
	if s.Context == "" {
		return fmt.Sprintf("%q", s.Prefix)
	}
	return fmt.Sprintf("%q in context %s", s.Prefix, s.Context)
}

// Limit bounds what is read into memory. A zero field stands for the limit of a file.
type Limit struct{ Keys, Bytes int }

// Snapshot is the content of a prefix.
type Snapshot struct {
	Prefix   string
	Cluster  uint64
	Revision int64
	Records  []*mvccpb.KeyValue // in key order
}

// Read returns all keys, or fails with [ErrTooLarge].
func (s Source) Read(ctx context.Context, limit Limit) (*Snapshot, error) {
	maxKeys, maxBytes := cmp.Or(limit.Keys, keyfile.MaxKeys), cmp.Or(limit.Bytes, keyfile.MaxBytes)
	var records []*mvccpb.KeyValue
	for c, size := s.cursor(), 0; ; c.advance() {
		record, err := c.peek(ctx)
		size += len(record.GetKey()) + len(record.GetValue())
		switch {
		case err != nil:
			return nil, err
		case c.pages.Count > int64(maxKeys):
			return nil, fmt.Errorf("%w: %q has %d keys, and the limit is %d: use a longer prefix", ErrTooLarge, s.Prefix, c.pages.Count, maxKeys)
		case size > maxBytes:
			return nil, fmt.Errorf("%w: %q has more than %s: use a longer prefix", ErrTooLarge, s.Prefix, humanize.IBytes(uint64(maxBytes)))
		case record == nil:
			return &Snapshot{s.Prefix, c.pages.Cluster, c.pages.Revision, records}, nil
		}
		records = append(records, record)
	}
}

// File returns the snapshot as a file, with or without the keys on leases.
func (s *Snapshot) File(leased bool) *keyfile.File {
	f := &keyfile.File{Prefix: s.Prefix, HasPrefix: true, Cluster: s.Cluster, Revision: s.Revision}
	for _, r := range s.Records {
		if leased || r.GetLease() == 0 {
			f.Entries = append(f.Entries, keyfile.Entry{Name: string(r.GetKey()[len(s.Prefix):]), Value: r.GetValue()})
		}
	}
	return f
}

// cursor iterates over a source, and holds one page of it.
type cursor struct {
	source Source
	pages  guarded.Pager
	page   []*mvccpb.KeyValue
}

func (s Source) cursor() *cursor {
	return &cursor{source: s, pages: guarded.Pager{
		Client: s.Client, Timeout: s.Timeout, Revision: s.Revision,
		Key: cmp.Or(s.Prefix, "\x00"), End: clientv3.GetPrefixRangeEnd(s.Prefix),
	}}
}

// peek returns the current record, or nil after the last.
func (c *cursor) peek(ctx context.Context) (_ *mvccpb.KeyValue, err error) {
	if len(c.page) == 0 && !c.pages.Done {
		if c.page, err = c.pages.Next(ctx); err != nil {
			return nil, fmt.Errorf("read %v: %w", c.source, err)
		}
		if c.source.Progress != nil {
			c.source.Progress(len(c.page))
		}
	}
	if len(c.page) == 0 {
		return nil, nil
	}
	return c.page[0], nil
}

func (c *cursor) advance() { c.page = c.page[1:] }
