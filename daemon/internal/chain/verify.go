// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/cleatd/cleat/internal/agefile"
)

// Verify replays all ranges, and loads every base. Of objects that no identity fits, it checks
// the hash. Replayed is false if the newest moment needs one of them, which is an error unless
// there are no identities. A [BrokenError] is about the newest object that is broken.
func (c *Chain) Verify(ctx context.Context, o Options) (replayed bool, err error) {
	paths := c.paths()
	if len(paths) == 0 {
		_, _, err := c.pathTo(Moment{})
		return false, err
	}
	if o.Total != nil {
		for _, each := range slices.Concat(paths...) {
			o.Total.Add(each.Size)
		}
	}
	v := &verification{options: o}
	for _, path := range paths {
		if err := c.withScratch(ctx, o.Dir, func(ctx context.Context, s *scratch) error { return v.run(ctx, s, path) }); err != nil {
			return false, err
		}
		v.broken = cmp.Or(c.missingAfter(path[len(path)-1]), v.broken)
	}
	if v.broken != nil {
		v.broken.Latest = v.latest
		return false, v.broken
	}
	if len(o.Identities) == 0 {
		return v.replayed, nil
	}
	return v.replayed, withLatest(v.undecrypted, v.decrypted)
}

// verification is the result for the objects so far.
type verification struct {
	options     Options
	broken      *BrokenError
	latest      Moment // that can be restored
	decrypted   Moment // the latest that was replayed
	replayed    bool   // the scratch store has the state after the last object
	undecrypted error  // why it has not, unless an object is broken
}

func (v *verification) run(ctx context.Context, s *scratch, path []*Object) error {
	pieces, whole := &prefetcher{Chain: s.chain, path: path}, false
	v.replayed = false
	for _, o := range path {
		var err error
		if o.Base {
			err = v.base(ctx, s, o)
		} else {
			err = v.piece(ctx, s, pieces, o)
		}
		switch {
		case errors.As(err, &v.broken):
			whole = whole && o.Base // a restore begins at the base before
		case errors.Is(err, agefile.ErrIdentity):
			v.undecrypted = err
			fallthrough
		case err == nil:
			whole = whole || o.Base
		default:
			return err
		}
		v.replayed = err == nil && (v.replayed || o.Base)
		if v.replayed {
			v.undecrypted, v.decrypted = nil, o.Moment
		}
		if whole {
			v.latest = o.Moment
		}
	}
	return nil
}

func (v *verification) base(ctx context.Context, s *scratch, o *Object) error {
	before := s.Head()
	err := s.load(ctx, o, v.options)
	if errors.Is(err, agefile.ErrIdentity) {
		return cmp.Or(s.chain.fetch(ctx, o, v.options, nil), err)
	}
	if after := s.Head(); err == nil && v.replayed && (after.Digest != before.Digest || after.Revision != before.Revision) {
		return s.chain.broken(o, errMisplaced)
	}
	return err
}

func (v *verification) piece(ctx context.Context, s *scratch, pieces *prefetcher, o *Object) error {
	p, err := pieces.next(ctx, o, v.options)
	if err != nil || !v.replayed {
		return err
	}
	if err := s.check(o, p, s.Head().Digest); err != nil {
		return err
	}
	s.Apply(p.Entries)
	return s.checkApplied(o, p)
}
