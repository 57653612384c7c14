// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatd/cleat/internal/agefile"
	"github.com/cleatd/cleat/state"
)

// ErrOutOfRange means that a chain does not have a moment.
var ErrOutOfRange = errors.New("the backup does not have that moment")

// reaches reports whether all that o has is at or before a requested moment.
func (at Moment) reaches(o *Object) bool {
	if at.Revision != 0 {
		return o.Revision <= at.Revision
	}
	return at.Time.IsZero() || !o.Time.After(at.Time)
}

// within reports whether a requested moment needs nothing after o.
func (at Moment) within(o *Object) bool {
	if at.Revision != 0 {
		return at.Revision <= o.Revision
	}
	return !at.Time.IsZero() && !at.Time.After(o.Time)
}

// pathTo returns the range that has a moment. Before is the end of the one before it.
func (c *Chain) pathTo(at Moment) (path []*Object, before Moment, err error) {
	paths := c.paths()
	for i, path := range slices.Backward(paths) {
		last := path[len(path)-1]
		if !at.reaches(path[0]) {
			continue
		}
		if i > 0 {
			before = paths[i-1][len(paths[i-1])-1].Moment
		}
		if at.within(last) || at.Revision == 0 && last.To.Index == c.Tip().To.Index {
			return path, before, nil
		}
		if missing := c.missingAfter(last); missing != nil {
			return nil, before, missing
		}
		break
	}
	if len(paths) == 0 {
		return nil, before, &BrokenError{Object: c.ID.String(), Err: errors.New("it has no complete base")}
	}
	var ranges []string
	for _, r := range c.Ranges() {
		ranges = append(ranges, r.String())
	}
	return nil, before, fmt.Errorf("%w: %v has %s", ErrOutOfRange, c.ID, strings.Join(ranges, ", and "))
}

// missingAfter names the object that is missing after the last one of a range, although others
// build on it. It returns nil at the chain's end, and before a gap, which includes the pieces of a
// base that was never completed.
func (c *Chain) missingAfter(last *Object) *BrokenError {
	rest := c.objects[c.search(last.To.Index+1):]
	next := slices.IndexFunc(rest, func(o *Object) bool { return o.first != nil || !o.Early })
	if len(rest) == 0 || next >= 0 && rest[next].first != nil {
		return nil
	}
	return &BrokenError{Object: c.path(rest[0].From.String() + "-*"), Latest: last.Moment, Err: errMissing}
}

// Replay builds the state at a moment, and calls use with it. A time after the chain's end means
// the latest. If a base is broken or for other recipients, it begins at the one before.
func (c *Chain) Replay(ctx context.Context, at Moment, o Options, use func(*state.Machine) error) (Moment, error) {
	path, before, err := c.pathTo(at)
	if err != nil {
		return Moment{}, err
	}
	identities := &probe{Chain: c, identities: o.Identities, refusals: map[uint32]error{}}
	if err := identities.check(ctx, path, at); err != nil {
		return Moment{}, err
	}
	var broken *BrokenError
	for i, base := range slices.Backward(path) {
		if !base.Base || !at.reaches(base) || identities.refusal(ctx, base) != nil {
			continue
		}
		r := &replay{at: at, options: o}
		err = c.withScratch(ctx, o.Dir, func(ctx context.Context, s *scratch) error { return r.run(ctx, s, path[i:], use) })
		if err == nil {
			return r.reached, nil
		}
		if !errors.As(err, &broken) || broken.Latest.Revision != 0 {
			return Moment{}, err
		}
	}
	if broken == nil { // a base was readable for the check
		return Moment{}, fmt.Errorf("%v has changed while it was read: try again", c.ID)
	}
	broken.Latest = before
	return Moment{}, err
}

// replay applies pieces up to a moment.
//
// Commands have no time. The leader records its own within a second after a change, and each
// piece has a time, too. Entries therefore wait until one of these shows that they are old enough.
type replay struct {
	*scratch
	at      Moment
	options Options

	waiting []state.Entry
	safe    int // commands of waiting[0] that are old enough
	reached Moment
}

func (r *replay) run(ctx context.Context, s *scratch, path []*Object, use func(*state.Machine) error) error {
	r.scratch = s
	path = r.needed(path)
	last := path[0]
	if err := s.load(ctx, last, r.options); err != nil {
		return err
	}
	pieces, digest := &prefetcher{Chain: s.chain, path: path}, s.Head().Digest
	for _, o := range path {
		if o.Base {
			continue
		}
		p, err := pieces.next(ctx, o, r.options)
		if err == nil {
			err = s.check(o, p, digest)
		}
		done := false
		if err == nil {
			done, err = r.apply(o, p)
		}
		broken, isBroken := errors.AsType[*BrokenError](err)
		if r.at.within(last) && (isBroken && broken.Err != errDiffers || errors.Is(err, agefile.ErrIdentity)) {
			break // the piece is read only in case that the writer's clock was ahead
		}
		switch {
		case isBroken:
			broken.Latest = last.Moment
			return err
		case errors.Is(err, agefile.ErrIdentity):
			return withLatest(err, last.Moment)
		case err != nil:
			return err
		}
		digest, last = p.After, o
		if done {
			break
		}
	}
	if r.at.Revision != 0 { // a piece that was cut for its size has a time before the revision
		last = path[len(path)-1]
	}
	return r.finish(last, use)
}

// needed cuts off the objects that are certainly after the moment, and counts the rest.
func (r *replay) needed(path []*Object) []*Object {
	size, reached := path[0].Size, false
	for i, o := range path {
		if !o.Base && !reached {
			size += o.Size
		}
		reached = reached || r.at.within(o)
		if reached && r.at.Revision != 0 {
			path = path[:i+1]
			break
		}
	}
	if r.options.Total != nil {
		r.options.Total.Add(size)
	}
	return path
}

// apply returns true when the moment is reached.
func (r *replay) apply(o *Object, p Piece) (done bool, err error) {
	if r.at.Time.IsZero() {
		r.ApplyUntil(p.Entries, r.at.Revision)
		if r.at.Revision != 0 && r.Store().Revision() >= r.at.Revision {
			return true, nil
		}
		return false, r.checkApplied(o, p)
	}
	for _, e := range p.Entries {
		r.waiting = append(r.waiting, e)
		for i, command := range e.Commands {
			recorded, isTime := state.TimeOf(command, e.Term)
			if !isTime {
				continue
			}
			if recorded.After(r.at.Time) {
				return true, nil
			}
			r.Apply(r.waiting[:len(r.waiting)-1])
			r.waiting, r.safe = []state.Entry{e}, i+1
		}
	}
	if p.Revision == 0 { // it was cut for its size, so its time is before its entries
		return false, nil
	}
	if !r.at.reaches(o) { // the writer's clock may be ahead, so the leader's decides
		return !r.RecordsTimes(), nil
	}
	r.Apply(r.waiting)
	r.waiting, r.safe = nil, 0
	return false, r.checkApplied(o, p)
}

func (r *replay) finish(last *Object, use func(*state.Machine) error) error {
	if r.safe > 0 {
		r.waiting[0].Commands = r.waiting[0].Commands[:r.safe]
		r.Apply(r.waiting[:1])
	}
	revision := r.Store().Revision()
	origin, err := r.Origins(last.Time).Of(revision)
	if err = errors.Join(r.failed, err); err != nil {
		return err
	}
	if r.at.Revision != 0 && revision != r.at.Revision { // a cluster that follows another one
		return fmt.Errorf("%w: one command has made revisions %d to %d; use the last", ErrOutOfRange, r.at.Revision, revision)
	}
	r.reached = (Moment{revision, origin.Time})
	if origin.Time.IsZero() {
		r.reached.Time = last.Time
	}
	return use(r.Machine)
}
