// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/state"
)

// ErrOutOfRange means that a chain does not have a moment.
var ErrOutOfRange = errors.New("the backup does not have that moment")

// A requested moment has a revision, or a time, or neither, which means the latest. The methods
// reaches and within compare it with an object by the object's name alone. Both hold if the object
// ends exactly at the moment.

// reaches reports whether all that o has is at or before a requested moment. Only such a base can
// begin the replay, which cannot undo entries.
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

// pathTo returns the path of the last range that has a moment. before is the end of the range that
// precedes it, or zero.
//
// A moment in a gap is an error. To restore the end of the range before the gap instead would
// silently drop the changes in between. Only at the chain's end does a later time mean the latest.
func (c *Chain) pathTo(at Moment) (path []*Object, before Moment, err error) {
	paths := c.paths()
	if len(paths) == 0 {
		return nil, Moment{}, &BrokenError{Object: c.ID.String(), Err: errors.New("it has no complete base")}
	}
	for i, path := range slices.Backward(paths) {
		if !at.reaches(path[0]) {
			continue
		}
		if i > 0 {
			before = lastOf(paths[i-1]).Moment
		}
		last := lastOf(path)
		endsChain := last.To.Index == c.Tip().To.Index
		meansLatest := at.Revision == 0 && endsChain
		if at.within(last) || meansLatest {
			return path, before, nil
		}
		if missing := c.missingAfter(last); missing != nil {
			return nil, before, missing
		}
		break
	}
	var ranges []string
	for _, r := range c.Ranges() {
		ranges = append(ranges, r.String())
	}
	return nil, before, fmt.Errorf("%w: %v has %s", ErrOutOfRange, c.ID, strings.Join(ranges, ", and "))
}

func lastOf(path []*Object) *Object { return path[len(path)-1] }

// missingAfter tells a lost object from a gap. Given the last object of a range, it names the next
// one if that is missing although others build on it. It returns nil at the chain's end, and before
// a gap, which is followed by the next range. Early pieces are part of a gap: they were written for
// a base that may never have been completed.
func (c *Chain) missingAfter(last *Object) *BrokenError {
	rest := c.endingAfter(last.To.Index)
	if len(rest) == 0 {
		return nil
	}
	for _, o := range rest {
		if o.isRestorable() {
			return nil
		}
		if !o.Early { // its predecessor could be restored when it was written
			break
		}
	}
	return &BrokenError{Object: c.path(rest[0].From.String() + "-*"), Latest: last.Moment, Err: errMissing}
}

// Replay builds the state at a moment, and calls use with it. A time after the chain's end means
// the latest.
//
// It begins at the last base before the moment. If that base is broken or for other recipients, it
// begins at the one before, whose pieces lead to the same state. Nothing can replace a broken piece.
// Replay then fails, and names the latest moment that can be restored. It never gives that moment
// in place of the requested one.
func (c *Chain) Replay(ctx context.Context, at Moment, o Options, use func(*state.Machine) error) (Moment, error) {
	path, before, err := c.pathTo(at)
	if err != nil {
		return Moment{}, err
	}
	identities := &probe{Chain: c, identities: o.Identities, refusals: map[uint32]error{}}
	if err := identities.check(ctx, path, at); err != nil {
		return Moment{}, err
	}
	var brokenBase *BrokenError // of the last attempt, which err wraps
	for i, base := range slices.Backward(path) {
		if !base.Base || !at.reaches(base) {
			continue
		}
		if err := identities.refusal(ctx, base); err != nil {
			continue
		}
		r := &replay{at: at, options: o}
		err = c.withScratch(ctx, o.Dir, func(ctx context.Context, s *scratch) error {
			return r.run(ctx, s, path[i:], use)
		})
		if err == nil {
			return r.reached, nil
		}
		broken, isBroken := errors.AsType[*BrokenError](err)
		isAboutBase := isBroken && broken.Latest.Revision == 0 // run sets Latest for a piece
		if !isAboutBase {
			return Moment{}, err
		}
		brokenBase = broken
	}
	if brokenBase == nil { // no base was tried, although the check has found a readable one
		return Moment{}, fmt.Errorf("%v has changed while it was read: try again", c.ID)
	}
	brokenBase.Latest = before
	return Moment{}, err
}

// replay loads a base, and applies pieces up to a moment.
//
// A replay to a time must apply no change that was made later: the operator has chosen the time to
// be just before a mistake. But commands have no time. There are two upper bounds for it. The leader
// records its time in a command within a second after a change, and each piece has the time of its
// writer. Entries therefore wait until one of these shows that they are old enough, and those that
// still wait at the end are dropped.
type replay struct {
	*scratch
	at      Moment
	options Options

	waiting []state.Entry // are read, but not applied
	safe    int           // the number of commands of waiting[0] that are old enough
	reached Moment        // the result
}

// run replays a path, which begins with the base to load.
func (r *replay) run(ctx context.Context, s *scratch, path []*Object, use func(*state.Machine) error) error {
	r.scratch = s
	path = r.needed(path)
	last := path[0] // that was replayed
	if err := s.load(ctx, last, r.options); err != nil {
		return err
	}
	pieces := &prefetcher{Chain: s.chain, path: path}
	digest := s.Head().Digest // after last, with the waiting entries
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
		if err != nil {
			// By the names, the moment does not need this piece. It was read only in case that
			// the clock of the previous piece's writer was ahead.
			isOptional := r.at.within(last)
			if isOptional && leavesStateIntact(err) {
				break
			}
			return addLatest(err, last.Moment)
		}
		digest = p.After
		last = o
		if done {
			break
		}
	}
	if r.at.Revision != 0 { // a piece that was cut for its size has a time before the revision
		last = lastOf(path)
	}
	return r.finish(last, use)
}

// leavesStateIntact reports whether a piece failed before any of its entries was applied.
func leavesStateIntact(err error) bool {
	broken, isBroken := errors.AsType[*BrokenError](err)
	wasRejected := isBroken && broken.Err != errDiffers // which is found after applying it
	return wasRejected || errors.Is(err, agefile.ErrIdentity)
}

// addLatest adds the latest moment that can be restored to an error about a piece that is broken or
// for other recipients. It returns other errors unchanged.
func addLatest(err error, latest Moment) error {
	if broken, isBroken := errors.AsType[*BrokenError](err); isBroken {
		broken.Latest = latest
		return err
	}
	if errors.Is(err, agefile.ErrIdentity) {
		return withLatest(err, latest)
	}
	return err
}

// needed cuts off the objects that are certainly after the moment, and adds the bytes up to the
// moment to Options.Total. Only a revision gives that certainty: the time in a name may be wrong.
func (r *replay) needed(path []*Object) []*Object {
	upToMoment := path
	if i := slices.IndexFunc(path, r.at.within); i >= 0 {
		upToMoment = path[:i+1]
	}
	size := path[0].Size
	for _, o := range upToMoment {
		if !o.Base {
			size += o.Size
		}
	}
	r.options.expect(size)
	if r.at.Revision != 0 {
		return upToMoment
	}
	return path
}

// apply applies as much of a piece as the moment permits. It returns true when that is reached.
func (r *replay) apply(o *Object, p Piece) (done bool, err error) {
	if !r.at.Time.IsZero() {
		return r.applyUntilTime(o, p)
	}
	r.ApplyUntil(p.Entries, r.at.Revision)
	if r.at.Revision != 0 && r.Store().Revision() >= r.at.Revision {
		return true, nil
	}
	return false, r.checkApplied(o, p)
}

func (r *replay) applyUntilTime(o *Object, p Piece) (done bool, err error) {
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
			// All before this command is old enough. An entry is applied only once, so e keeps
			// waiting until it is known how many of its commands are.
			r.Apply(r.waiting[:len(r.waiting)-1])
			r.waiting = []state.Entry{e}
			r.safe = i + 1
		}
	}
	wasCutForSize := p.Revision == 0
	if wasCutForSize { // its time is before its entries, and so is no bound for them
		return false, nil
	}
	if !r.at.reaches(o) { // the writer's clock may be ahead, so the leader's decides if it is recorded
		return !r.RecordsTimes(), nil
	}
	r.Apply(r.waiting)
	r.waiting = nil
	r.safe = 0
	return false, r.checkApplied(o, p)
}

// finish applies the waiting commands that are old enough, sets r.reached, and calls use. The time
// of last stands in if the revision has no recorded one.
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
		return fmt.Errorf("%w: the cluster went past revision %d to %d in one step, "+
			"as in a load from its source, a forced take-over or an unfence; give --at the latter, or a time",
			ErrOutOfRange, r.at.Revision, revision)
	}
	r.reached = Moment{Revision: revision, Time: origin.Time}
	if origin.Time.IsZero() {
		r.reached.Time = last.Time
	}
	return use(r.Machine)
}
