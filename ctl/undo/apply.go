// SPDX-License-Identifier: Apache-2.0

package undo

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Limits of a transaction, which are also the defaults of the members.
const (
	DefaultMaxOps = 128

	maxBytes = 1536 << 10

	// opOverhead is more than a change takes in a transaction beside its value and
	// three times its key: in the comparison, the put, and the read that tells a
	// conflict.
	opOverhead = 96
)

// Result tells what Apply has done.
type Result struct {
	Revisions []int64 // of its transactions
	Keys      int     // that were put back
}

// ConflictError means that others have changed keys since the comparison. Nothing
// of their transaction was written.
type ConflictError struct{ Keys []string }

func (e *ConflictError) Error() string {
	const shown = 10
	names := make([]string, 0, shown)
	for _, key := range e.Keys[:min(len(e.Keys), shown)] {
		names = append(names, fmt.Sprintf("%q", key))
	}
	text := strings.Join(names, ", ")
	if more := len(e.Keys) - shown; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return "changed since the difference was read: " + text
}

// Apply writes the changes in one transaction of up to maxOps operations if they
// fit, otherwise in several, in key order. It stops at the first one that fails;
// the result says what was done. A conflict is a [ConflictError], and cannot
// happen with force. Apply marks changes whose lease has expired or was revoked meanwhile.
func (u *Undo) Apply(ctx context.Context, d *Difference, maxOps int, force bool) (Result, error) {
	var done Result
	for left := d.Changes; len(left) > 0; {
		step := left[:stepSize(left, maxOps)]
		revision, err := u.write(ctx, step, force)
		switch {
		case (errors.Is(err, rpctypes.ErrTooManyOps) || errors.Is(err, rpctypes.ErrRequestTooLarge)) && len(step) > 1:
			maxOps = len(step) / 2 // the members have lower limits
			continue
		case errors.Is(err, rpctypes.ErrLeaseNotFound):
			if err := u.checkLeases(ctx, step); err != nil {
				return done, err
			}
			continue
		case err != nil:
			return done, fmt.Errorf("put back %s: %w", describe(step), err)
		}
		done.Revisions = append(done.Revisions, revision)
		done.Keys += len(step)
		u.Progress(len(step))
		left = left[len(step):]
	}
	return done, nil
}

// stepSize returns how many of the changes fit into one transaction, at least
// one.
func stepSize(changes []Change, maxOps int) int {
	size := 0
	for i, c := range changes[:min(len(changes), max(maxOps, 1))] {
		if size += 3*len(c.Key) + len(c.Old.GetValue()) + opOverhead; size > maxBytes && i > 0 {
			return i
		}
	}
	return min(len(changes), max(maxOps, 1))
}

func describe(step []Change) string {
	if len(step) == 1 {
		return fmt.Sprintf("%q", step[0].Key)
	}
	return fmt.Sprintf("%d keys from %q to %q", len(step), step[0].Key, step[len(step)-1].Key)
}

func (u *Undo) write(ctx context.Context, step []Change, force bool) (revision int64, err error) {
	var unchanged []clientv3.Cmp
	var then, otherwise []clientv3.Op
	for _, c := range step {
		if !force {
			unchanged = append(unchanged, clientv3.Compare(clientv3.ModRevision(c.Key), "=", c.Seen))
			otherwise = append(otherwise, clientv3.OpGet(c.Key, clientv3.WithKeysOnly()))
		}
		if c.Old == nil {
			then = append(then, clientv3.OpDelete(c.Key))
		} else {
			then = append(then, clientv3.OpPut(c.Key, string(c.Old.GetValue()), clientv3.WithLease(c.lease())))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, u.Timeout)
	defer cancel()
	reply, err := u.Client.Txn(ctx).If(unchanged...).Then(then...).Else(otherwise...).Commit()
	if err != nil {
		return 0, err
	}
	if reply.Succeeded {
		return reply.Header.GetRevision(), nil
	}
	conflict := new(ConflictError)
	for i, c := range step {
		now := int64(0)
		if records := reply.Responses[i].GetResponseRange().GetKvs(); len(records) > 0 {
			now = records[0].GetModRevision()
		}
		if now != c.Seen {
			conflict.Keys = append(conflict.Keys, c.Key)
		}
	}
	return 0, conflict
}
