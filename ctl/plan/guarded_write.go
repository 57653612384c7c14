// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/rpcerror"
)

// A [Pager] reads keys at one revision, and a [Writer] writes them unless others have changed
// them since.
//
// The invariant: unless it is forced, each transaction compares the revisions of its keys,
// and one with an unknown outcome is never repeated.
//
// Both use only etcd's API. A [Plan], or package undo, decides what to write.

// Limits of a transaction, which are also the defaults of the members.
const (
	DefaultMaxOps = 128

	maxBytes = 1536 << 10

	// opOverhead is more than a write takes in a transaction beside its value and three
	// times its key: in the comparison, the put, and the read that finds a conflict.
	opOverhead = 96
)

// ErrTxnTooLarge means that [Writer.NoSplit] is set, and the cluster refused several writes as
// too many or too large for one transaction. Nothing was written.
var ErrTxnTooLarge = errors.New("the change does not fit into one transaction")

// WriteClient is the part of etcd's client that a [Writer] needs.
type WriteClient interface {
	Get(ctx context.Context, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error)
	Txn(ctx context.Context) clientv3.Txn
}

// Write puts or deletes one key.
type Write struct {
	Key    string
	Value  []byte
	Lease  clientv3.LeaseID
	Delete bool
	Seen   int64 // the mod revision that the key must have; zero: it must not exist

	Stored *io.SectionReader // if set, it replaces Value, and is read only for its transaction
}

func (w Write) size() int {
	if w.Stored != nil {
		return int(w.Stored.Size())
	}
	return len(w.Value)
}

// Writer sends writes in as few transactions as the limits allow.
type Writer struct {
	Client   WriteClient
	Timeout  time.Duration  // of each request; zero: none
	MaxOps   int            // zero: DefaultMaxOps
	Force    bool           // overwrite any revision, but no key on a lease
	NoSplit  bool           // send one transaction, whatever its size
	Progress func(keys int) // if set, it is called after each transaction
}

// WriteResult says what was written.
type WriteResult struct {
	Revisions []int64 // of the transactions
	Keys      int     // the first Keys writes were made
	Unknown   int     // the next Unknown writes may have been made, all or none
}

// ConflictError means that others have changed keys since the comparison. Nothing
// of their transaction was written.
type ConflictError struct{ Keys []string }

func (e *ConflictError) Error() string {
	return "changed since the difference was read: " + QuoteKeys(e.Keys)
}

// QuoteKeys lists the first keys, for a message.
func QuoteKeys(keys []string) string {
	const shown = 10
	names := make([]string, 0, shown)
	for _, key := range keys[:min(len(keys), shown)] {
		names = append(names, fmt.Sprintf("%q", key))
	}
	text := strings.Join(names, ", ")
	if more := len(keys) - shown; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

// Atomic reports whether the writes fit into one transaction. Without NoSplit, Apply
// still splits them if the members have lower limits.
func (w Writer) Atomic(writes []Write) bool { return w.stepSize(writes) == len(writes) }

// Apply makes the writes in order, and stops at the first transaction that fails. The
// error begins with that transaction's keys, and may wrap a [ConflictError] or [ErrTxnTooLarge].
func (w Writer) Apply(ctx context.Context, writes []Write) (WriteResult, error) {
	var done WriteResult
	for len(writes) > 0 {
		step := writes
		if !w.NoSplit {
			step = writes[:w.stepSize(writes)]
		}
		revision, err := w.commit(ctx, step)
		if exceedsLimit(err) && len(step) > 1 {
			if w.NoSplit {
				return done, fmt.Errorf("%s: %w: %v", describe(step), ErrTxnTooLarge, err)
			}
			w.MaxOps = len(step) / 2 // the members have lower limits
			continue
		}
		if err != nil {
			if !refused(err) {
				done.Unknown = len(step)
			}
			return done, fmt.Errorf("%s: %w", describe(step), err)
		}
		done.Revisions = append(done.Revisions, revision)
		done.Keys += len(step)
		if w.Progress != nil {
			w.Progress(len(step))
		}
		writes = writes[len(step):]
	}
	return done, nil
}

// stepSize returns how many of the writes fit into one transaction. The first always does.
func (w Writer) stepSize(writes []Write) int {
	if w.MaxOps < 1 {
		w.MaxOps = DefaultMaxOps
	}
	writes, size := writes[:min(len(writes), w.MaxOps)], 0
	for i, each := range writes {
		size += 3*len(each.Key) + each.size() + opOverhead
		if size > maxBytes && i > 0 {
			return i
		}
	}
	return len(writes)
}

func (w Writer) commit(ctx context.Context, step []Write) (revision int64, err error) {
	var conditions []clientv3.Cmp
	var then, otherwise []clientv3.Op
	for _, each := range step {
		condition := clientv3.Compare(clientv3.ModRevision(each.Key), "=", each.Seen)
		if w.Force {
			condition = clientv3.Compare(clientv3.LeaseValue(each.Key), "=", clientv3.NoLease)
		}
		conditions = append(conditions, condition)
		otherwise = append(otherwise, clientv3.OpGet(each.Key, clientv3.WithKeysOnly()))
		if each.Stored != nil && each.size() > 0 {
			each.Value = make([]byte, each.size())
			if _, err := each.Stored.ReadAt(each.Value, 0); err != nil {
				return 0, err
			}
		}
		if each.Delete {
			then = append(then, clientv3.OpDelete(each.Key))
		} else {
			then = append(then, clientv3.OpPut(each.Key, string(each.Value), clientv3.WithLease(each.Lease)))
		}
	}
	ctx, cancel := withTimeout(ctx, w.Timeout)
	defer cancel()
	response, err := w.Client.Txn(ctx).If(conditions...).Then(then...).Else(otherwise...).Commit()
	if err != nil {
		return 0, err
	}
	if response.Succeeded {
		return response.Header.GetRevision(), nil
	}
	conflict := new(ConflictError)
	for i, each := range step {
		now := int64(0)
		if records := response.Responses[i].GetResponseRange().GetKvs(); len(records) > 0 {
			now = records[0].GetModRevision()
		}
		if now != each.Seen {
			conflict.Keys = append(conflict.Keys, each.Key)
		}
	}
	return 0, conflict
}

func exceedsLimit(err error) bool {
	return errors.Is(err, rpctypes.ErrTooManyOps) || errors.Is(err, rpctypes.ErrRequestTooLarge) || rpcerror.TooLarge(err)
}

// refused reports whether an error proves that the transaction wrote nothing.
func refused(err error) bool {
	code := status.Code(err)
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		code = known.Code()
	}
	switch code {
	case codes.InvalidArgument, codes.NotFound, codes.PermissionDenied, codes.Unauthenticated, codes.FailedPrecondition, codes.ResourceExhausted:
		return true
	}
	return errors.As(err, new(*ConflictError))
}

func describe(step []Write) string {
	if len(step) == 1 {
		return fmt.Sprintf("%q", step[0].Key)
	}
	if !slices.IsSortedFunc(step, func(a, b Write) int { return cmp.Compare(a.Key, b.Key) }) { // they are no range
		return fmt.Sprintf("%d keys, beginning with %q", len(step), step[0].Key)
	}
	return fmt.Sprintf("%d keys from %q to %q", len(step), step[0].Key, step[len(step)-1].Key)
}

func withTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if timeout == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, timeout)
}
