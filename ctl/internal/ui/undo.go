// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/internal/guarded"
	"github.com/cleatd/cleat/ctl/internal/plan"
	"github.com/cleatd/cleat/ctl/undo"
)

var undoActions = map[undo.Kind]string{undo.Restore: "restore", undo.Revert: "revert", undo.Delete: "delete"}

// undoRequest names the two revisions that a comparison has shown. The history between them
// cannot change, so the comparison, the review and the undo all find the same values.
type undoRequest struct {
	Prefix escaped `json:"prefix"`
	To     int64   `json:"to"`
	From   int64   `json:"from"`
}

// revision returns the current revision. It reads within the prefix, which the user may read.
func (s store) revision(ctx context.Context, prefix escaped) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	response, err := s.cluster.Get(ctx, cmp.Or(string(prefix), "\x00"), clientv3.WithCountOnly())
	if err != nil {
		return 0, err
	}
	return response.Header.GetRevision(), nil
}

// reviewUndo lists the writes of an undo. Unlike a comparison, it includes the keys of which
// only the lease differs.
func (s store) reviewUndo(ctx context.Context, r undoRequest) (any, error) {
	_, d, err := s.prepareUndo(ctx, r)
	if err != nil {
		return nil, err
	}
	var steps []object
	var writes []guarded.Write
	kubernetes := false
	for _, c := range d.Changes {
		steps = append(steps, object{"key": escaped(c.Key), "action": undoActions[c.Kind()], "leaseGone": c.LeaseGone})
		writes = append(writes, guarded.Write{Key: c.Key, Value: c.Old.GetValue()})
		kubernetes = kubernetes || strings.HasPrefix(c.Key, "/registry/")
	}
	return object{"steps": steps, "atomic": guarded.Writer{}.Atomic(writes), "kubernetes": kubernetes}, nil
}

func (s store) undo(ctx context.Context, r undoRequest) (any, error) {
	u, d, err := s.prepareUndo(ctx, r)
	if err != nil {
		return nil, fmt.Errorf("nothing was written: %w", err)
	}
	done, err := u.Apply(ctx, d, undo.DefaultMaxOps, false)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", describeProgress(done, len(d.Changes)), err)
	}
	var withoutLease []escaped
	for _, c := range d.Changes {
		if c.LeaseGone {
			withoutLease = append(withoutLease, escaped(c.Key))
		}
	}
	return object{"keys": done.Keys, "withoutLease": withoutLease}, nil
}

// prepareUndo makes the checks of cleatctl undo: the prefix must be unambiguous, and none of its
// keys may have changed since the comparison.
func (s store) prepareUndo(ctx context.Context, r undoRequest) (*undo.Undo, *undo.Difference, error) {
	if r.To < 1 || r.From < r.To {
		return nil, nil, errors.New("the request names no comparison: compare again")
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
		return nil, nil, &undo.ConflictError{Keys: changed}
	}
	return u, d, nil
}

// describeProgress says what a failed undo has written.
func describeProgress(done undo.Result, keys int) string {
	switch {
	case done.Unknown > 0:
		return fmt.Sprintf("%d of %d keys are back, and %d more may or may not be, so compare again", done.Keys, keys, done.Unknown)
	case done.Keys > 0:
		return fmt.Sprintf("only %d of %d keys are back, so compare again", done.Keys, keys)
	}
	return "nothing was written"
}
