// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/ctl/undo"
)

var undoActions = map[undo.Kind]string{undo.Restore: "restore", undo.Revert: "revert", undo.Delete: "delete"}

// undoRequest names the cluster and the two revisions that a comparison has shown. A cluster's
// history cannot change, so the comparison, the review and the undo all find the same values.
type undoRequest struct {
	Cluster clusterID `json:"cluster"`
	Prefix  escaped   `json:"prefix"`
	To      int64     `json:"to"`
	From    int64     `json:"from"`
}

// reviewUndo lists the writes of an undo. Unlike a comparison, it only counts the keys on leases.
func (s store) reviewUndo(ctx context.Context, r undoRequest) (any, error) {
	_, d, err := s.prepareUndo(ctx, r)
	if err != nil {
		return nil, err
	}
	var steps []object
	var writes []plan.Write
	kubernetes := false
	for _, c := range d.Changes {
		steps = append(steps, object{"key": escaped(c.Key), "action": undoActions[c.Kind()]})
		writes = append(writes, plan.Write{Key: c.Key, Value: c.Old.GetValue()})
		kubernetes = kubernetes || strings.HasPrefix(c.Key, "/registry/")
	}
	atomic := plan.Writer{}.Atomic(writes)
	return object{"steps": steps, "leased": d.Leased, "atomic": atomic, "kubernetes": kubernetes}, nil
}

func (s store) undo(ctx context.Context, r undoRequest) (any, error) {
	u, d, err := s.prepareUndo(ctx, r)
	if err != nil {
		return nil, fmt.Errorf("nothing was written: %w", err)
	}
	// A closed tab must not stop the undo between two transactions. Each has its own timeout.
	done, err := u.Apply(context.WithoutCancel(ctx), d, undo.DefaultMaxOps, false)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", r.describeProgress(done, len(d.Changes)), rewordConflict(err))
	}
	return object{"keys": done.Keys, "transactions": len(done.Revisions)}, nil
}

// prepareUndo returns the difference to write. It fails if the cluster is not that of the
// comparison, if the prefix is ambiguous, or if any of its keys has changed since.
func (s store) prepareUndo(ctx context.Context, r undoRequest) (*undo.Undo, *undo.Difference, error) {
	if r.To < 1 || r.From < r.To {
		return nil, nil, errors.New("the request names no comparison: compare again")
	}
	if err := s.checkCluster(ctx, r.Cluster, r.Prefix); err != nil {
		return nil, nil, err
	}
	prefix := string(r.Prefix)
	u := &undo.Undo{
		Client: s.cluster, Range: undo.Range{Key: cmp.Or(prefix, "\x00"), End: clientv3.GetPrefixRangeEnd(prefix)},
		To: r.To, From: r.From, Timeout: s.timeout, Progress: func(int) {},
	}
	d, err := u.Compare(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("compare with revision %d: %w", r.To, err)
	}
	if len(d.Changes) > maxRows {
		return nil, nil, fmt.Errorf("the page undoes at most %d keys, and %d differ: use a longer prefix, or cleatctl undo",
			maxRows, len(d.Changes))
	}
	for _, c := range d.Changes {
		if err := plan.CheckKey(prefix, c.Key); err != nil {
			return nil, nil, err
		}
	}
	changed, err := u.Changed(ctx, d)
	if err != nil {
		return nil, nil, err
	}
	if len(changed) > 0 {
		return nil, nil, conflictError(changed)
	}
	return u, d, nil
}

// describeProgress says what a failed undo has written. It names the revisions, because a time
// such as 10m means a later one in the next comparison.
func (r undoRequest) describeProgress(done undo.Result, keys int) string {
	next := fmt.Sprintf("compare with revision %d to continue, or with revision %d to take it back", r.To, r.From)
	switch {
	case done.Unknown > 0:
		return fmt.Sprintf("%d of %d keys are back, and %d more may or may not be (%s)", done.Keys, keys, done.Unknown, next)
	case done.Keys > 0:
		return fmt.Sprintf("only %d of %d keys are back (%s)", done.Keys, keys, next)
	}
	return "nothing was written"
}
