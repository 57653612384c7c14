// SPDX-License-Identifier: Apache-2.0

// Package plan compares the keys below a prefix with a file, another cluster or an earlier
// revision.
//
//	Source.Read ─► Content ─ File ─► keyfile.File, which a user edits
//	Content.Plan(file)      ─► Plan ─ Writes ─► Writer
//	Plan.Merge(source, …)   ─► the changes that only the file has made since then, or since it was applied
//	Diff(source, source)    ─► a stream of changes
//
// The invariant: each write of a plan is conditional on the key's revision in the [Content].
// A plan from the content that the user edited therefore merges with what others did to
// other keys.
//
// A key on a lease belongs to a running client: a plan never prunes it, and keeps its lease.
//
// A [Writer] writes the changes. edit.go checks a value that comes back from an editor, and
// [CompareLines] shows how two values differ.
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

	"github.com/cleatd/cleat/ctl/keyfile"
)

// ErrTooLarge means that a prefix exceeds a [Limit].
var ErrTooLarge = errors.New("the prefix is too large")

// Client is the part of etcd's client that this package needs.
type Client interface {
	WriteClient
	GetStream(ctx context.Context, key string, options ...clientv3.OpOption) (clientv3.GetStreamChan, error)
}

// Source is a prefix of a cluster at a revision.
type Source struct {
	Client   Client
	Prefix   string
	Raw      bool           // the user has said that the prefix is no folder
	Context  string         // if set, errors name it
	Revision int64          // zero: the current one
	Timeout  time.Duration  // of each page or chunk; zero: none
	Progress func(keys int) // if set, it is called after each page or chunk
}

func (s Source) String() string {
	if s.Context == "" {
		return fmt.Sprintf("%q", s.Prefix)
	}
	return fmt.Sprintf("%q in context %s", s.Prefix, s.Context)
}

// Limit bounds what is read into memory. A zero field stands for the limit of a file.
type Limit struct{ Keys, Bytes int }

// Content has the keys of a prefix at one revision.
type Content struct {
	Prefix   string
	Raw      bool // as in Source
	Cluster  uint64
	Revision int64
	Records  []*mvccpb.KeyValue // in key order
}

// Read returns all keys, or fails with [ErrTooLarge].
func (s Source) Read(ctx context.Context, limit Limit) (*Content, error) {
	maxKeys, maxBytes := cmp.Or(limit.Keys, keyfile.MaxKeys), cmp.Or(limit.Bytes, keyfile.MaxBytes)
	var records []*mvccpb.KeyValue
	c := s.cursor()
	defer c.closeStream()
	for size := 0; ; c.advance() {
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
			return &Content{s.Prefix, s.Raw, c.pages.Cluster, c.pages.Revision, records}, nil
		}
		records = append(records, record)
	}
}

// File returns the snapshot as a file, with or without the keys on leases.
func (content *Content) File(leased bool) *keyfile.File {
	f := &keyfile.File{Prefix: content.Prefix, HasPrefix: true, Cluster: content.Cluster, Revision: content.Revision}
	for _, r := range content.Records {
		if leased || r.GetLease() == 0 {
			f.Entries = append(f.Entries, keyfile.Entry{Name: string(r.GetKey()[len(content.Prefix):]), Value: r.GetValue()})
		}
	}
	return f
}
