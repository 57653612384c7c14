// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/objects"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

// archiver writes a member's applied log into a chain.
//
// Members coordinate only through the target and the ledger, which both survive a restart. The
// leader writes, and so does the member that wrote last. Any other member polls the target every
// second interval, and takes over if the chain is stalled: it lacked a change at the previous
// poll, and has not grown since. A shared target thus has one writer, and a member with a target
// of its own writes to that. If a chain is up to date but needs a base, a member writes to the
// ledger. The chain then lacks that change, so the same rule selects a writer.
//
// Nothing waits for the archiver. If the log is truncated first, the chain gets a gap.
type archiver struct {
	*Service
	config *settings.Config
	keys   chain.Keys // the recipients in effect; see updateKeys

	store      objects.Store // nil until the first look
	chain      *chain.Chain
	listed     time.Time     // when all of the chain was listed last
	rechecked  time.Time     // when all that its newest moment needs was listed last
	salt       []byte        // see mask
	tip        *chain.Object // the next piece begins here; nil: the chain needs a base first
	newest     *chain.Object // that a base and pieces lead to; may be nil
	restorable *chain.Object // the newest that keys can restore; may be nil
	lost       string        // why newest is nil, unless this is the cluster's first base
	compared   uint64        // Machine.Replacements when the last successful look began

	stopping  bool           // this is the last step
	loading   bool           // see errLoading
	looked    time.Time      // when the last step began
	lacked    uint64         // the entry after the chain's end, if that step found it behind
	written   chain.Position // the end of this member's last object
	announced bool           // it has written to the ledger to trigger a takeover, which is pending
	writes    bool           // the last step has found that it is this member's turn
	failure   error          // of the last step

	job        chan error    // the result of the base or the pruning that runs; nil: none does
	base       *chain.Object // that is being written
	baseOf     uint64        // the value of compared when that base began
	jobFailure error
	retry      backoff.Delay // of a job
	jobAfter   time.Time     // when the job began, or when the next one may
	pruned     time.Time
	based      bool // the last job has written a base
}

const (
	relistInterval = time.Hour // also that of pruning
	// backlogBytes is how much log is archived without waiting for the interval, or for a change.
	backlogBytes = 32 << 20
)

func (a *archiver) run(ctx context.Context) {
	defer func() {
		if a.job != nil {
			a.finishJob(<-a.job) // the store stays open until then
		}
	}()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		if a.chain != nil && a.isBroken(a.chain.Newest()) { // the status must not wait for the next look
			a.restorable = nil
		}
		a.publish()
		if a.isDue() {
			err := a.step(ctx)
			if ctx.Err() != nil {
				return
			}
			a.failure = err
			a.publish()
		}
		select {
		case <-ctx.Done():
			return
		case err := <-a.job:
			a.finishJob(err)
		case <-tick.C:
		}
	}
}

func (a *archiver) leads() bool { return a.Node.Status().Leader == a.Self }

// isBehind reports whether a piece is worth writing.
func (a *archiver) isBehind() bool {
	return a.tip == nil || a.Machine.LastChange() > a.tip.To.Index || a.hasBacklog()
}

// isRestorable reports whether the recipients in effect can restore the chain's end.
func (a *archiver) isRestorable() bool {
	return a.tip != nil && a.restorable != nil && a.restorable.To == a.tip.To
}

func (a *archiver) hasBacklog() bool {
	return a.tip != nil && a.Node.LogBytesAfter(a.tip.To.Index) > backlogBytes
}

func (a *archiver) isDue() bool {
	interval := a.config.ContinuousBackupEvery
	if !a.writes && !a.leads() {
		interval *= 2
	}
	if time.Since(a.looked) < interval-time.Second/2 { // ticks are not exact
		return a.writes && a.failure == nil && a.hasBacklog()
	}
	return a.isBehind() || a.failure != nil || a.isListingStale() || a.mayNeedJob()
}

// isListingStale reports whether an idle member must look at the target. A copy of this cluster may
// have continued the chain after a gap, and prunes what precedes that gap when it leaves the window.
// This member must have begun another chain by then. The objects of an idle chain may be deleted, too.
func (a *archiver) isListingStale() bool {
	return time.Since(a.listed) > relistInterval || time.Since(a.looked) > a.config.ContinuousBackupKeep/2 ||
		a.isRecheckDue()
}

// mayNeedJob reports whether a step may find a job to start, although the chain lacks no change.
func (a *archiver) mayNeedJob() bool {
	if a.job != nil {
		return false
	}
	if !a.isRestorable() || a.continuous.owesBase.Load() {
		return true
	}
	return a.writes && (a.jobFailure != nil || a.needsBase())
}

var errNoQuorum = errors.New("this member cannot catch up with the cluster")

// step looks at the target once, and continues the chain if it is this member's turn.
func (a *archiver) step(ctx context.Context) error {
	lackedBefore := a.lacked
	lastChange := a.Machine.LastChange()
	a.looked = time.Now()
	a.lacked = 0
	if a.Node.Status().Replaying {
		caughtUp := a.catchUp(ctx)
		if !caughtUp {
			return errNoQuorum
		}
	}
	a.loading = a.Machine.Loading()
	if a.loading {
		return nil
	}
	if err := a.look(ctx); err != nil {
		return err
	}

	tip := cmp.Or(a.chain.Tip(), new(chain.Object)) // an empty chain ends at index 0
	nextEntry := tip.To.Index + 1
	if tip.To.Index < lastChange {
		a.lacked = nextEntry
	}
	// A ledger write triggers a takeover if the chain needs a base and has no writer.
	tipIsRestorable := a.restorable == tip
	if tipIsRestorable {
		a.announced = false
	}
	if !a.stopping && !a.announced && !tipIsRestorable {
		err := a.writeLedger(ctx, state.Op{Key: []byte(wantsBaseKey), Value: []byte{}})
		a.announced = err == nil
	}

	// The chain is stalled if it still lacks the entry that it lacked at the previous step.
	stalled := lackedBefore == nextEntry
	if a.stopping { // there is no later look
		stalled = a.lacksChanges()
	}
	wroteLast := a.tip != nil && a.tip.To == a.written
	a.writes = a.leads() || stalled || wroteLast || a.continuous.owesBase.Load()
	if !a.writes {
		a.jobFailure = nil
		return nil
	}
	return a.write(ctx)
}

// updateKeys sets a.keys to the recipients in effect. After a change, they can restore nothing until
// the next base, which needsBase then asks for.
func (a *archiver) updateKeys(ctx context.Context) error {
	recipients, err := a.findRecipients(ctx, a.settings.Config(), a.config.ContinuousBackupTo)
	if err != nil {
		return err
	}
	if !slices.Equal(a.keys, recipients.Keys()) {
		a.keys, a.restorable = recipients.Keys(), nil
	}
	return nil
}

// write archives the log, and starts the job that is due.
func (a *archiver) write(ctx context.Context) (err error) {
	if a.tip != nil && a.isBehind() {
		err = a.writePieces(ctx)
	}
	backsOff := time.Now().Before(a.jobAfter)
	hasFinished := a.stopping && a.isRestorable()
	if a.job != nil || backsOff || hasFinished {
		return err
	}
	jobErr := a.startJob(ctx) // also after a failure: pruning may make room for the pieces
	return cmp.Or(err, jobErr)
}

// writePieces archives the log up to the present state.
func (a *archiver) writePieces(ctx context.Context) error {
	return a.writePiecesTo(ctx, a.Machine.Head(), a.now())
}

// now corrects this member's clock if it is behind the leader's. Recorded times never go back,
// so one that is ahead of the cluster's expected time is from a clock that was wrong.
func (a *archiver) now() time.Time {
	now := time.Now()
	revision, _ := a.Machine.LastTimed() // the store reports its own failure
	origin, _ := a.Machine.Origins(now).Of(revision)
	if origin.Time.After(now) && origin.Time.Before(a.Machine.ExpectedTime().Add(time.Minute)) {
		return origin.Time
	}
	return now
}

// writePiecesTo sets a.keys to the recipients of head, and a.tip to nil if the log no longer has
// what follows it.
func (a *archiver) writePiecesTo(ctx context.Context, head state.Head, now time.Time) error {
	if err := a.updateKeys(ctx); err != nil { // head may be after a change
		return err
	}
	if a.tip == nil || head.Index <= a.tip.To.Index {
		return nil
	}
	digest := a.tip.To.Digest ^ a.mask(a.tip.To.Index)
	piece, size := &chain.Piece{Before: digest}, 0
	for e, err := range a.Node.AppliedEntries(a.tip.To.Index) {
		if errors.Is(err, raft.ErrTruncated) {
			a.tip = nil
			return nil
		} else if err != nil {
			return err
		}
		if len(e.Commands) > 0 {
			piece.Entries = append(piece.Entries, state.Entry{Index: e.Index, Term: e.Term, Commands: e.Commands})
		}
		for _, c := range e.Commands {
			size += len(c)
		}
		digest = state.DigestAfter(digest, e.Commands)
		if e.Index < head.Index && size < chain.PieceBytes {
			continue
		}
		o := &chain.Object{From: a.tip.To, To: a.position(e.Index, e.Term, digest), Moment: a.tip.Moment}
		o.Early = a.newest == nil || a.newest.To != o.From
		piece.After = digest
		if e.Index == head.Index {
			if digest != head.Digest {
				return fmt.Errorf("the log up to entry %d does not have the digest of the state", e.Index)
			}
			o.Revision, o.Time, piece.Revision = head.Revision, now, head.Revision
		}
		if err := a.chain.WritePiece(ctx, o, piece, a.keys); err != nil {
			return err
		}
		if !o.Early {
			a.newest = o
		}
		if a.isRestorable() {
			a.restorable = o
		}
		a.tip, a.written = o, o.To
		if e.Index == head.Index {
			break
		}
		piece, size = &chain.Piece{Before: digest}, 0
	}
	return nil
}

// A base is due after a day, or when its pieces would take much longer to restore than it.
const (
	baseInterval  = 24 * time.Hour
	minPieceBytes = 64 << 20
)

// needsBase is by the last listing. It holds after a change of the recipients.
func (a *archiver) needsBase() bool {
	tip := a.chain.Tip()
	base, pieces := tip.LastBase()
	if a.tip == nil || base == nil || base.Keys != a.keys.Fingerprint() || a.restorableEnd() != tip {
		return true
	}
	isSlowToRestore := pieces > max(2*base.Size, minPieceBytes)
	isOld := pieces > 0 && a.Machine.Uptime()-base.Uptime > min(baseInterval, a.config.ContinuousBackupKeep)
	return isSlowToRestore || isOld
}
