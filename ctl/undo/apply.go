// SPDX-License-Identifier: Apache-2.0

package undo

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatd/cleat/ctl/plan"
)

// DefaultMaxOps is the members' default limit of operations in a transaction.
const DefaultMaxOps = plan.DefaultMaxOps

// Result tells what Apply has done.
type Result struct {
	Revisions []int64 // of its transactions
	Keys      int     // that were put back
	Unknown   int     // further keys that may have been put back, all or none
}

// Apply writes the changes in one transaction of up to maxOps operations if they
// fit, otherwise in several, in the order of the keys' creation. It stops at the first
// one that fails; the result says what was done. A conflict is a [plan.ConflictError]. With force,
// only a key that has got a lease meanwhile is one.
func (u *Undo) Apply(ctx context.Context, d *Difference, maxOps int, force bool) (Result, error) {
	writer := plan.Writer{Client: u.Client, Timeout: u.Timeout, MaxOps: max(maxOps, 1), Force: force, Progress: u.Progress}
	slices.SortFunc(d.Changes, writeOrder)
	defer slices.SortFunc(d.Changes, keyOrder)
	writes := make([]plan.Write, len(d.Changes))
	for i, c := range d.Changes {
		writes[i] = plan.Write{
			Key: c.Key, Value: c.Old.GetValue(), Delete: c.Old == nil, Seen: c.Seen, Stored: c.stored,
		}
	}
	done, err := writer.Apply(ctx, writes)
	if err != nil {
		err = fmt.Errorf("put back %w", err)
	}
	return Result(done), err
}

// writeOrder puts keys back in the order of their creation, and then deletes the added ones,
// newest first. Applications see the state between two transactions, and a key usually
// refers to older ones, as an object of Kubernetes does to its namespace and its owner. Deletes
// come last so that a value that was moved to another key is never missing from both.
func writeOrder(a, b Change) int {
	switch {
	case a.Old != nil && b.Old != nil:
		return cmp.Or(cmp.Compare(a.Old.GetCreateRevision(), b.Old.GetCreateRevision()), keyOrder(a, b))
	case a.Old != nil:
		return -1
	case b.Old != nil:
		return 1
	}
	return cmp.Or(cmp.Compare(b.added, a.added), keyOrder(a, b))
}

func keyOrder(a, b Change) int { return strings.Compare(a.Key, b.Key) }
