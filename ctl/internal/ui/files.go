// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/cleatd/cleat/ctl/internal/guarded"
	"github.com/cleatd/cleat/ctl/internal/keyfile"
	"github.com/cleatd/cleat/ctl/internal/plan"
)

// editLimit is what a text area handles well.
var editLimit = plan.Limit{Keys: 5000, Bytes: 2 << 20}

// export also returns the records, which the page sends back as the base of its changes. So
// what is applied is what was reviewed, and an edit outlasts a compaction.
func (s store) export(ctx context.Context, r struct{ Prefix escaped }) (any, error) {
	snapshot, err := plan.Source{Client: s.cluster, Prefix: string(r.Prefix), Timeout: s.timeout}.Read(ctx, editLimit)
	if errors.Is(err, plan.ErrTooLarge) {
		return nil, fmt.Errorf("the page edits at most %d keys and %d MiB: use a longer prefix, or cleatctl export and apply", editLimit.Keys, editLimit.Bytes>>20)
	}
	if err != nil {
		return nil, err
	}
	file := snapshot.File(false)
	file.Cluster, file.Revision = 0, 0
	base, err := json.Marshal(snapshot.Records) // as a string, because JavaScript would round lease IDs
	return object{"text": string(file.YAML()), "base": string(base), "leased": len(snapshot.Records) - len(file.Entries)}, err
}

type editRequest struct {
	Prefix     escaped
	Base, Text string
}

func (r editRequest) plan() (*plan.Plan, error) {
	snapshot := plan.Snapshot{Prefix: string(r.Prefix)}
	if err := json.Unmarshal([]byte(r.Base), &snapshot.Records); err != nil {
		return nil, fmt.Errorf("read the request: %w", err)
	}
	file, err := keyfile.Parse("text", []byte(r.Text))
	if err != nil {
		return nil, err
	}
	if file.HasPrefix && file.Prefix != snapshot.Prefix {
		return nil, fmt.Errorf("the text has the prefix %q, but %q is open: change one of them", file.Prefix, snapshot.Prefix)
	}
	p, err := snapshot.Plan(file, true)
	if err == nil && !(guarded.Writer{}).Atomic(p.Writes()) {
		return nil, fmt.Errorf("these %d changes do not fit into one transaction: make fewer, or save the text and use cleatctl apply", len(p.Changes))
	}
	return p, err
}

func (store) plan(_ context.Context, r editRequest) (any, error) {
	p, err := r.plan()
	if err != nil {
		return nil, err
	}
	var list changeList
	for _, c := range p.Changes {
		list.add(c)
	}
	return list, nil
}

func (s store) apply(ctx context.Context, r editRequest) (any, error) {
	p, err := r.plan()
	if err != nil || len(p.Changes) == 0 {
		return 0, err
	}
	_, err = s.write(ctx, p.Writes()...)
	return len(p.Changes), err
}

type compareRequest struct {
	Prefix, OtherPrefix escaped
	Other               bool   // OtherPrefix is in the other cluster
	At                  string // of OtherPrefix; empty: now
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
	if r.At != "" {
		if from.Revision, err = other.Locate(ctx, r.At); err != nil {
			return nil, err
		}
	}
	var list changeList
	err = plan.Diff(ctx, from, plan.Source{Client: s.cluster, Prefix: string(r.Prefix), Timeout: s.timeout}, func(c plan.Change) error {
		c.Key = string(r.Prefix) + c.Key[len(from.Prefix):]
		list.add(c)
		return nil
	})
	return list, err
}

// changeList counts all changes, and shows the first.
type changeList struct {
	Changes []object `json:"changes"`
	Count   int      `json:"count"`
	Deleted int      `json:"deleted"`
	shown   int      // bytes
}

func (l *changeList) add(c plan.Change) {
	if l.Count++; c.Kind == plan.Deleted {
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
