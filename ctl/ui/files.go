// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/cleatd/cleat/ctl/keyfile"
	"github.com/cleatd/cleat/ctl/plan"
)

// editLimit is what a text area handles well.
var editLimit = plan.Limit{Keys: 5000, Bytes: 2 << 20}

func (s store) read(ctx context.Context, prefix escaped) (*plan.Content, error) {
	snapshot, err := plan.Source{Client: s.cluster, Prefix: string(prefix), Timeout: s.timeout}.Read(ctx, editLimit)
	if errors.Is(err, plan.ErrTooLarge) {
		return nil, fmt.Errorf("the page edits at most %d keys and %d MiB: use a longer prefix, or cleatctl export and apply", editLimit.Keys, editLimit.Bytes>>20)
	}
	return snapshot, err
}

// export also returns the records, which the page sends back as the base of its changes. So
// what is applied is what was reviewed, and an edit outlasts a compaction.
func (s store) export(ctx context.Context, r struct{ Prefix escaped }) (any, error) {
	snapshot, err := s.read(ctx, r.Prefix)
	if err != nil {
		return nil, err
	}
	if err := snapshot.Check(); err != nil {
		return nil, err
	}
	file := snapshot.File(false)
	file.Cluster, file.Revision = 0, 0
	return object{
		"text": string(file.YAML()), "base": records(snapshot.Records), "cluster": formatCluster(snapshot.Cluster),
		"leased": len(snapshot.Records) - len(file.Entries),
	}, nil
}

type editRequest struct {
	Cluster clusterID
	Prefix  escaped
	Base    records
	Text    string
}

// records are sorted by key. They travel as one string, because JavaScript would round
// their lease IDs.
type records []*mvccpb.KeyValue

func (r records) MarshalText() ([]byte, error) { return json.Marshal([]*mvccpb.KeyValue(r)) }

func (r *records) UnmarshalText(text []byte) error {
	return json.Unmarshal(text, (*[]*mvccpb.KeyValue)(r))
}

// find returns the bounds of a key's record, or of the empty place for it.
func (r records) find(key string) (from, to int) {
	i, found := slices.BinarySearchFunc(r, []byte(key), func(kv *mvccpb.KeyValue, key []byte) int { return bytes.Compare(kv.GetKey(), key) })
	if found {
		return i, i + 1
	}
	return i, i
}

func (r editRequest) plan() (*plan.Plan, error) {
	for i, kv := range r.Base {
		if len(kv.GetKey()) == 0 || !bytes.HasPrefix(kv.Key, []byte(r.Prefix)) || i > 0 && bytes.Compare(r.Base[i-1].Key, kv.Key) >= 0 {
			return nil, fmt.Errorf("the request's base is not an export of %q: open the prefix again", r.Prefix)
		}
	}
	snapshot := plan.Content{Prefix: string(r.Prefix), Records: r.Base}
	snapshot.Raw = snapshot.ShowsRawNames()
	file, err := keyfile.Parse("text", []byte(r.Text))
	if err != nil {
		return nil, err
	}
	if file.HasPrefix && file.Prefix != snapshot.Prefix {
		return nil, fmt.Errorf("the text has the prefix %q, but %q is open: change one of them", file.Prefix, snapshot.Prefix)
	}
	p, err := snapshot.Plan(file, true)
	if err == nil && !(plan.Writer{}).Atomic(p.Writes()) {
		return nil, fmt.Errorf("these %d changes do not fit into one transaction: make fewer, or save the text and use cleatctl apply", len(p.Changes))
	}
	return p, err
}

// plan compares the keys that the user has changed with their current values, and returns
// the base for apply. Other keys keep their old records, so nobody's change is reverted.
func (s store) plan(ctx context.Context, r editRequest) (any, error) {
	p, err := r.plan()
	if err != nil {
		return nil, err
	}
	var review struct {
		changeList
		Base        records   `json:"base"`
		Overwritten []escaped `json:"overwritten"`
		Warnings    []object  `json:"warnings"`
	}
	if err := s.checkCluster(ctx, r.Cluster, r.Prefix); err != nil {
		return nil, err
	}
	current, err := s.read(ctx, r.Prefix)
	if err != nil {
		return nil, err
	}
	for _, c := range p.Changes {
		from, to := records(current.Records).find(c.Key)
		if now := current.Records[from:to]; cmp.Or(now...).GetModRevision() != c.Seen {
			if len(now) == 0 && c.Lease != 0 {
				return nil, fmt.Errorf("%q was on a lease and is gone: remove it from the text", c.Key)
			}
			from, to = r.Base.find(c.Key)
			r.Base = slices.Replace(r.Base, from, to, now...)
			review.Overwritten = append(review.Overwritten, escaped(c.Key))
		}
	}
	p, err = r.plan()
	if err != nil {
		return nil, err
	}
	for _, c := range p.Changes {
		review.add(c)
		if warning := plan.EditWarning(c.Key, c.Old, c.New); warning != "" && c.Kind == plan.Changed {
			review.Warnings = append(review.Warnings, object{"key": escaped(c.Key), "text": warning})
		}
	}
	review.Base = r.Base
	return review, nil
}

func (s store) apply(ctx context.Context, r editRequest) (any, error) {
	p, err := r.plan()
	if err != nil || len(p.Changes) == 0 {
		return 0, err
	}
	_, err = s.write(ctx, r.Cluster, p.Writes()...)
	return len(p.Changes), err
}

type compareRequest struct {
	Prefix, OtherPrefix escaped
	Other               bool   // OtherPrefix is in the other cluster
	At                  string // of OtherPrefix; empty: now
	Zone                string // the browser's
}

func (s store) compare(ctx context.Context, r compareRequest) (_ any, err error) {
	other := s.cluster
	if r.Other {
		other = s.other
	}
	if other.Client == nil {
		return nil, errors.New("there is no other cluster: start cleatctl ui with --compare CONTEXT")
	}
	from := plan.Source{Client: other, Prefix: string(r.OtherPrefix), Timeout: s.timeout}
	to := plan.Source{Client: s.cluster, Prefix: string(r.Prefix), Timeout: s.timeout}
	var result struct {
		changeList
		At   Moment       `json:"at,omitzero"`
		Undo *undoRequest `json:"undo"` // set if a prefix is compared with its own past
	}
	if r.At != "" {
		result.At, err = other.locate(ctx, r.At, r.Zone)
		if err != nil {
			return nil, err
		}
		from.Revision = result.At.Revision
	}
	if !r.Other && r.OtherPrefix == r.Prefix && from.Revision > 0 {
		now, err := s.header(ctx, r.Prefix)
		if err != nil {
			return nil, err
		}
		to.Revision = now.GetRevision()
		result.Undo = &undoRequest{
			Cluster: formatCluster(now.GetClusterId()), Prefix: r.Prefix, To: from.Revision, From: to.Revision,
		}
	}
	err = plan.Diff(ctx, from, to, func(c plan.Change) error {
		c.Key = string(r.Prefix) + c.Key[len(from.Prefix):]
		result.add(c)
		return nil
	})
	return result, err
}

// changeList counts all changes, and shows the first.
type changeList struct {
	Changes []object `json:"changes"`
	Count   int      `json:"count"`
	Deleted int      `json:"deleted"`
	shown   int      // bytes
}

func (l *changeList) add(c plan.Change) {
	l.Count++
	if c.Kind == plan.Deleted {
		l.Deleted++
	}
	if l.Count > maxRows {
		return
	}
	lines := []string{"The page has no room for this difference."}
	if l.shown < maxShownBytes {
		lines = difference(c.Old, c.New)
	}
	for _, line := range lines {
		l.shown += len(line)
	}
	l.Changes = append(l.Changes, object{"key": escaped(c.Key), "kind": c.Kind, "lines": lines})
}
