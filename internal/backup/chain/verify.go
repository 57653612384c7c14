// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/cleatd/cleat/internal/backup/agefile"
)

// Verify replays all ranges, and loads every base. Of objects that no identity fits, it checks only
// the hash. Dead ends are not read, because no replay uses them.
//
// replayed reports whether the state at the newest moment was built. If it was not, because that
// moment needs an object that no identity fits, that is an error unless there are no identities.
// Verify continues after a broken object, and a [BrokenError] is about the newest one.
func (c *Chain) Verify(ctx context.Context, o Options) (replayed bool, err error) {
	paths := c.paths()
	if len(paths) == 0 {
		_, _, err := c.pathTo(Moment{}) // for the error that a restore would give
		return false, err
	}
	for _, each := range slices.Concat(paths...) {
		o.expect(each.Size)
	}
	v := &verification{options: o}
	for _, path := range paths {
		err := c.withScratch(ctx, o.Dir, func(ctx context.Context, s *scratch) error { return v.run(ctx, s, path) })
		if err != nil {
			return false, err
		}
		if missing := c.missingAfter(lastOf(path)); missing != nil {
			v.broken = missing
		}
	}
	if v.broken != nil {
		v.broken.Latest = v.latestIntact
		return false, v.broken
	}
	if len(o.Identities) == 0 {
		return v.replayed, nil
	}
	return v.replayed, withLatest(v.undecrypted, v.latestReplayed)
}

// verification is the result for the objects so far.
type verification struct {
	options Options

	broken         *BrokenError // about the newest object that is missing or corrupt
	latestIntact   Moment       // that needs no broken object; it may need another identity
	latestReplayed Moment       // whose state was built

	replayed    bool  // the scratch store has the state after the last object
	undecrypted error // why it has not, unless an object is broken
}

// run verifies one path. It returns only errors that say nothing about the chain, such as a failure
// of the target, and records the others.
func (v *verification) run(ctx context.Context, s *scratch, path []*Object) error {
	pieces := &prefetcher{Chain: s.chain, path: path}
	intact := false // the current object follows from an intact base and intact pieces
	v.replayed = false
	for _, o := range path {
		var err error
		if o.Base {
			err = v.base(ctx, s, o)
		} else {
			err = v.piece(ctx, s, pieces, o)
		}
		broken, isBroken := errors.AsType[*BrokenError](err)
		switch {
		case isBroken:
			v.broken = broken
		case errors.Is(err, agefile.ErrIdentity):
			v.undecrypted = err
		case err != nil:
			return err
		}

		// A broken base changes nothing, because a restore then begins at the one before it.
		switch {
		case isBroken && !o.Base:
			intact = false
		case !isBroken && o.Base:
			intact = true
		}
		if intact {
			v.latestIntact = o.Moment
		}

		v.replayed = err == nil && (v.replayed || o.Base)
		if v.replayed {
			v.undecrypted = nil
			v.latestReplayed = o.Moment
		}
	}
	return nil
}

// base loads a base. If the pieces before it were replayed, it must have the state that they gave.
// Otherwise the result of a restore would depend on the base at which it begins.
func (v *verification) base(ctx context.Context, s *scratch, o *Object) error {
	before := s.Head()
	err := s.load(ctx, o, v.options)
	if errors.Is(err, agefile.ErrIdentity) { // then load has not read to the end, nor checked the hash
		hashErr := s.chain.fetch(ctx, o, v.options, nil)
		return cmp.Or(hashErr, err)
	}
	if err != nil {
		return err
	}
	after := s.Head()
	isSameState := after.Digest == before.Digest && after.Revision == before.Revision
	if v.replayed && !isSameState {
		return s.chain.broken(o, errMisplaced)
	}
	return nil
}

// piece reads a piece, and applies it if the scratch store has the state before it.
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
