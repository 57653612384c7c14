// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/internal/hexid"
)

func (s store) key(ctx context.Context, r struct{ Key escaped }) (any, error) {
	found, err := s.cluster.Get(ctx, string(r.Key))
	if err != nil {
		return nil, err
	}
	record := cmp.Or(found.Kvs...)
	v := present(record.GetValue())
	response := object{
		"revision": record.GetModRevision(), "version": record.GetVersion(), "bytes": len(record.GetValue()),
		"kind": escaped(v.kind), "note": v.note, "formats": v.formats, "syntax": plan.EditSyntax(string(r.Key), record.GetValue()),
		"cluster": formatCluster(found.Header.GetClusterId()),
	}
	response["editable"], response["escaped"] = editable(record.GetValue())
	if record.GetLease() != 0 {
		response["lease"] = hexid.Padded(uint64(record.GetLease()))
	}
	return response, nil
}

// versionsRequest names two versions of a key. Zero stands for none.
type versionsRequest struct {
	Key      escaped
	From, To int64
}

func (s store) versions(ctx context.Context, r versionsRequest) (any, error) {
	from, err := s.version(ctx, r.Key, r.From)
	if err != nil {
		return nil, err
	}
	to, err := s.version(ctx, r.Key, r.To)
	return difference(from.GetValue(), to.GetValue()), err
}

// writeRequest changes a key if its mod revision is still Seen, in the same cluster.
type writeRequest struct {
	Cluster  clusterID
	Key      escaped
	Seen     int64
	Value    editedText // to put
	Original editedText // before the edit
	Force    bool       // despite a warning
	Revision int64      // to restore
}

// editedText is a value as the editor has it.
type editedText struct {
	Text    string
	Escaped bool // \xNN stands for a byte
}

func (t editedText) bytes() []byte {
	if t.Escaped {
		return []byte(unescape(t.Text))
	}
	return []byte(t.Text)
}

// put returns the new revision, or a warning if it has not written. Unlike cleatctl edit it
// trims nothing, because the page's editor adds nothing.
func (s store) put(ctx context.Context, r writeRequest) (any, error) {
	original, value := r.Original.bytes(), r.Value.bytes()
	if warning := plan.EditWarning(string(r.Key), original, value); warning != "" && !r.Force {
		return object{"warning": warning}, nil
	}
	current, err := s.get(ctx, r.Key, 0)
	if err != nil {
		return nil, fmt.Errorf("nothing was written: %w", err)
	}
	kept := clientv3.LeaseID(current.GetLease())
	revision, err := s.write(ctx, r.Cluster, plan.Write{Key: string(r.Key), Seen: r.Seen, Value: value, Lease: kept})
	return object{"revision": revision}, err
}

// restore refuses a key that has or had a lease, for the reasons of package undo.
func (s store) restore(ctx context.Context, r writeRequest) (any, error) {
	old, err := s.version(ctx, r.Key, r.Revision)
	if err != nil {
		return nil, err
	}
	if old == nil {
		return nil, fmt.Errorf("the key did not exist at revision %d", r.Revision)
	}
	current, err := s.get(ctx, r.Key, 0)
	if err != nil {
		return nil, fmt.Errorf("nothing was written: %w", err)
	}
	if old.GetLease() != 0 || current.GetLease() != 0 {
		return nil, errors.New("nothing was written: the key has or had a lease, so it belongs to a running client: " +
			"to set its value anyway, edit or create the key")
	}
	return s.write(ctx, r.Cluster, plan.Write{Key: string(r.Key), Seen: r.Seen, Value: old.GetValue()})
}

func (s store) delete(ctx context.Context, r writeRequest) (any, error) {
	return s.write(ctx, r.Cluster, plan.Write{Key: string(r.Key), Seen: r.Seen, Delete: true})
}

// write makes one or more writes in a transaction, and returns the new revision.
func (s store) write(ctx context.Context, shown clusterID, writes ...plan.Write) (int64, error) {
	if err := s.checkCluster(ctx, shown, escaped(writes[0].Key)); err != nil {
		return 0, fmt.Errorf("nothing was written: %w", err)
	}
	result, err := plan.Writer{Client: s.cluster, NoSplit: true}.Apply(ctx, writes)
	switch {
	case err == nil:
		return result.Revisions[0], nil
	case result.Unknown > 0:
		return 0, fmt.Errorf("the change may or may not have been made, so check before you repeat it: %w", err)
	}
	return 0, fmt.Errorf("nothing was written: %w", rewordConflict(err))
}

// get returns nil if the key does not exist. Revision zero is the current one.
func (s store) get(ctx context.Context, key escaped, revision int64) (*mvccpb.KeyValue, error) {
	response, err := s.cluster.Get(ctx, string(key), clientv3.WithRev(revision))
	if err != nil || len(response.Kvs) == 0 {
		return nil, err
	}
	return response.Kvs[0], nil
}

// version returns what a revision wrote, or nil. A compaction keeps the version that was
// current at its revision, though it may be much older.
func (s store) version(ctx context.Context, key escaped, revision int64) (*mvccpb.KeyValue, error) {
	if revision <= 0 {
		return nil, nil
	}
	record, err := s.get(ctx, key, revision)
	if !errors.Is(err, rpctypes.ErrCompacted) {
		return record, err
	}
	kept, err := admin.NewHistoryClient(s.cluster.ActiveConnection()).Locate(ctx, new(admin.LocateRequest))
	if err != nil {
		return nil, err
	}
	record, err = s.get(ctx, key, kept.GetOldest().GetRevision())
	if err == nil && record.GetModRevision() != revision {
		return nil, rpctypes.ErrCompacted
	}
	return record, err
}
