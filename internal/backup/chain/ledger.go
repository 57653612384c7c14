// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"

	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/state"
)

// Ledger is the ledger at the end of a chain.
type Ledger struct {
	Items state.LedgerCopy // nil if no base is readable
	Keys  uint32           // the [Keys.Fingerprint] of the base that was read
}

// ReadLedger reads the last readable base and all pieces after it, without a scratch store.
//
// It continues after an object that is missing, corrupt or for other recipients, because a later
// piece may have a revocation. It then returns the first such error with what it has read, unless
// the pieces make up for the object.
func (c *Chain) ReadLedger(ctx context.Context, o Options) (l Ledger, err error) {
	var from uint64
	var skipped error
	for _, base := range slices.Backward(c.objects) {
		if !base.Base {
			continue
		}
		items := state.LedgerCopy{}
		o.expect(base.Size)
		err := c.readBase(ctx, base, o, func(r io.Reader) error { return items.Load(r) })
		if err == nil {
			l, from = Ledger{items, base.Keys}, base.To.Index
			break
		}
		skipped = cmp.Or(skipped, err)
		if !isUnreadable(err) {
			return l, err
		}
	}
	if l.Items == nil {
		return l, cmp.Or[error](skipped, &BrokenError{Object: c.ID.String(), Err: errors.New("it has no complete base")})
	}
	rest := slices.DeleteFunc(slices.Clone(c.objects[c.search(from+1):]), func(o *Object) bool { return o.Base })
	for _, piece := range rest {
		o.expect(piece.Size)
	}
	pieces, whole := &prefetcher{Chain: c, path: rest}, true
	for _, each := range rest {
		p, err := pieces.next(ctx, each, o)
		if err != nil {
			if !isUnreadable(err) {
				return l, err
			}
			skipped = cmp.Or(skipped, err)
			continue
		}
		if each.From.Index > from {
			missing := &BrokenError{Object: c.path(each.From.String() + "-*"), Err: errMissing}
			skipped = cmp.Or[error](skipped, missing)
			whole = false
		}
		// Pieces of two writers may overlap. They have the same committed entries.
		l.Items.Apply(slices.DeleteFunc(p.Entries, func(e state.Entry) bool { return e.Index <= from }))
		from = each.To.Index
	}
	if whole && from == c.Tip().To.Index {
		return l, nil
	}
	return l, skipped
}

func isUnreadable(err error) bool {
	_, broken := errors.AsType[*BrokenError](err)
	return broken || errors.Is(err, agefile.ErrIdentity)
}

func (o Options) expect(bytes int64) {
	if o.Total != nil {
		o.Total.Add(bytes)
	}
}

// Oldest returns the first base that can be restored, or nil.
func (c *Chain) Oldest() *Object {
	if paths := c.paths(); len(paths) > 0 {
		return paths[0][0]
	}
	return nil
}
