// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

// Before each write, the archiver decides whether it continues a chain or begins a new one.
//
// A cluster that starts from old disk images keeps its ID, but has lost the end of its history, and
// fills the same indexes and terms with other entries. Its chain may be the last copy of the lost
// writes. If the cluster continued that chain, its own bases would push those writes out of the
// window, and pruning would delete them. So the archiver compares the chain's end with its own
// history, and leaves a chain that contradicts it untouched.
//
// A comparison holds only for the state that it was made with. A leader that started from an old
// disk image can replace the state of a running member with a checkpoint. So after any checkpoint
// the archiver compares again, and neither begins a base nor prunes until it has.

// relation says how the end of a chain relates to this member's history.
type relation int

const (
	// foreign means that the cluster does not have the chain's end. The archiver begins a new chain.
	foreign relation = iota

	// earlier means that the chain is empty, or that the log no longer reaches back to its end. The
	// archiver cannot compare them, and continues the chain with a base, after a gap. This is the usual
	// result of a long outage of the target. A new chain would be safer, but each such outage would
	// then leave one behind that is never pruned, and a restore would refuse to choose among them.
	earlier

	// ours means that the cluster had the digest of the chain's end. The archiver appends pieces.
	ours
)

var errStateReplaced = errors.New("this member has received the leader's state, and must read the backup again")

// look lists the chain, or chooses another one, and sets a.keys, a.tip, a.newest and a.restorable.
func (a *archiver) look(ctx context.Context) (err error) {
	if a.store == nil { // the file of certificates may come later
		a.store, err = OpenObjects(a.config, a.config.ContinuousBackupTo)
		if err != nil {
			return err
		}
	}
	if err := a.loadSalt(ctx); err != nil {
		return err
	}
	replacements := a.Machine.Replacements()
	if replacements != a.compared {
		a.tip = nil
	}
	related, err := a.keepOrChooseChain(ctx)
	if err != nil {
		return err
	}
	a.compared = replacements
	a.checkVanished(ctx)
	if err := a.updateKeys(ctx); err != nil {
		return err
	}

	a.tip = a.chain.Tip()
	a.newest = a.chain.Newest()
	a.restorable = a.restorableEnd()
	if related != ours { // no piece can follow
		a.tip = nil
	}
	if a.base == nil || a.baseOf != replacements { // a base of the replaced state must be compared, too
		return nil
	}
	// The listing lacks the base that is being written, but pieces may build on it already.
	baseIsAhead := a.tip == nil || a.tip.To.Index < a.base.To.Index
	if baseIsAhead {
		a.tip = a.base
	}
	return nil
}

// keepOrChooseChain updates a.chain. The result is foreign only if that is a new, empty chain.
func (a *archiver) keepOrChooseChain(ctx context.Context) (relation, error) {
	if !a.hasSettledOnChain() {
		return a.chooseChain(ctx)
	}
	if err := a.updateListing(ctx); err != nil {
		return 0, err
	}
	related, err := a.relate(ctx, a.chain.Tip())
	if err != nil {
		return 0, err
	}
	if related == foreign { // a copy of this cluster has appended to it, or the state was replaced
		return a.chooseChain(ctx)
	}
	return related, nil
}

// hasSettledOnChain is false while the archiver has no chain, or only the empty first one. That
// choice is repeated, because the target may have been a disk that was not mounted yet.
func (a *archiver) hasSettledOnChain() bool {
	if a.chain == nil {
		return false
	}
	isInUse := a.chain.Tip() != nil || a.base != nil
	return isInUse || a.chain.Number > 1
}

// updateListing usually lists only the chain's end. It lists all if the complete listing is old, or if
// the chain waits for a new base, which another member may complete at any index.
func (a *archiver) updateListing(ctx context.Context) error {
	if time.Since(a.listed) > relistInterval || a.isBroken(a.chain.Newest()) {
		return a.relist(ctx)
	}
	if !a.isRecheckDue() {
		return a.chain.Refresh(ctx)
	}
	if err := a.chain.Recheck(ctx); err != nil {
		return err
	}
	a.rechecked = time.Now()
	return nil
}

func (a *archiver) isRecheckDue() bool {
	if a.chain == nil {
		return false
	}
	return time.Since(a.rechecked) > recheckInterval(a.config.ContinuousBackupEvery, a.chain.RecheckNames())
}

// recheckInterval returns how long the status may rely on objects that a cleanup job or a failed file
// server has deleted. A recheck covers the pieces of at most a day, whatever the length of the chain,
// and takes a request for each 1,000 names. The interval grants it one request in the time of ten pieces.
func recheckInterval(every time.Duration, names int) time.Duration {
	requests := time.Duration(1 + names/1000)
	return min(10*every*requests, 5*time.Minute)
}

// checkVanished sets a.lost if the chain had something to restore, and no longer has. It compares
// the listing with the previous one, and with the ledger, which outlasts a restart.
func (a *archiver) checkVanished(ctx context.Context) {
	if a.chain.Newest() != nil {
		a.lost = ""
		if !a.stopping && !a.hadChain() {
			a.recordTarget(ctx)
		}
		return
	}
	vanishedSinceLastLook := a.newest != nil
	hasOtherReason := a.lost != ""
	if vanishedSinceLastLook || (!hasOtherReason && a.hadChain()) {
		a.lost = fmt.Sprintf("the continuous backup has a gap, because the objects of %v were missing: "+
			"check that their disk is mounted, and that nothing else deletes them", a.chain.ID)
	}
}

// restorableEnd returns the newest listed object that a.keys can restore, or nil.
func (a *archiver) restorableEnd() *chain.Object {
	if end := a.chain.NewestFor(a.keys); !a.isBroken(end) {
		return end
	}
	return nil
}

// relist lists the whole chain. Unlike a refresh, it finds what was deleted, and the earlier bases
// that others have completed.
func (a *archiver) relist(ctx context.Context) error {
	whole, err := chain.Open(ctx, a.store, a.chain.ID)
	if err != nil {
		return err
	}
	a.chain = whole
	a.listed, a.rechecked = time.Now(), time.Now()
	return nil
}

// chooseChain sets a.chain to the first of these that exists:
//
//  1. The last chain that is ours. So several clusters that run from copies of one disk image each
//     keep to their own chain, instead of beginning a new one whenever another has.
//  2. The last chain of all, if it is earlier. No other chain is taken on that presumption: it was
//     already left once, and may have lost writes.
//  3. A new chain with the next number. The result is foreign then.
func (a *archiver) chooseChain(ctx context.Context) (relation, error) {
	ids, err := chain.List(ctx, a.store, a.ClusterID)
	if err != nil {
		return 0, err
	}
	var presumed *chain.Chain
	for i, id := range slices.Backward(ids) {
		c, err := chain.Open(ctx, a.store, id)
		if err != nil {
			return 0, err
		}
		related, err := a.relate(ctx, c.Tip())
		if err != nil {
			return 0, err
		}
		if related == ours {
			a.switchTo(c)
			return ours, nil
		}
		isLast := i == len(ids)-1
		if isLast && related == earlier {
			presumed = c
		}
	}
	if presumed != nil {
		a.switchTo(presumed)
		return earlier, nil
	}

	next := chain.ID{Cluster: a.ClusterID, Number: 1}
	if len(ids) > 0 {
		next.Number = ids[len(ids)-1].Number + 1
		a.lost = fmt.Sprintf("the cluster lacks changes that its continuous backup has, "+
			"as after a start from an old disk image: "+
			"it has begun %v, and the earlier chain is kept until you delete it", next)
	}
	c, err := chain.Open(ctx, a.store, next)
	if err != nil {
		return 0, err
	}
	a.switchTo(c)
	return foreign, nil
}

// switchTo forgets what the archiver knew of the previous chain. c has just been listed.
func (a *archiver) switchTo(c *chain.Chain) {
	a.chain = c
	a.listed, a.rechecked = time.Now(), time.Now()
	a.base = nil
	a.newest = nil
	a.restorable = nil
}

// relate compares the end of a chain, which may be nil, with this member's history.
//
// A chain is also ahead of a member that merely lags, which must not begin a new chain for that. So
// it first waits for a read index. The listing precedes the read index, so a cluster that has lost
// nothing has reached the chain's end by then. Without a quorum the member cannot tell, and fails.
func (a *archiver) relate(ctx context.Context, end *chain.Object) (relation, error) {
	if end == nil {
		return earlier, nil
	}
	if a.tip != nil && a.tip.To == end.To { // this member has written or compared it before
		return ours, nil
	}
	if a.isAhead(end) {
		hasAllChanges := end.To.Index >= a.Machine.LastChange()
		if a.stopping && hasAllChanges {
			return 0, errChainAhead
		}
		current := a.catchUp(ctx)
		if !current {
			return 0, errNoQuorum
		}
		if a.isAhead(end) {
			return foreign, nil
		}
	}
	return a.compareDigests(end.To)
}

// isAhead reports whether o has entries or revisions that this member has not applied.
func (a *archiver) isAhead(o *chain.Object) bool {
	return o.To.Index > a.Node.Status().Applied || o.Revision > a.Store.Revision()
}

// compareDigests relates a position that this member has passed. The index and the term cannot
// decide, because a cluster repeats both after a start from old disk images.
//
// The machine remembers its digest only for recent entries. So this continues the chain's digest
// with the member's own log up to such an entry. The two agree there if they did at the position.
func (a *archiver) compareDigests(p chain.Position) (relation, error) {
	digest := p.Digest ^ a.mask(p.Index) // this removes the mask
	if own, known := a.Machine.DigestAt(p.Index); known {
		return relationByDigests(own, digest), nil
	}
	for e, err := range a.Node.AppliedEntries(p.Index) {
		if errors.Is(err, raft.ErrTruncated) {
			break
		}
		if err != nil {
			return 0, err
		}
		digest = state.DigestAfter(digest, e.Commands)
		if own, known := a.Machine.DigestAt(e.Index); known {
			return relationByDigests(own, digest), nil
		}
	}
	return earlier, nil
}

func relationByDigests(own, ofChain uint32) relation {
	if own == ofChain {
		return ours
	}
	return foreign
}

// loadSalt reads the key of mask from the ledger, and creates it if the cluster has none.
func (a *archiver) loadSalt(ctx context.Context) (err error) {
	a.salt, err = a.Machine.LedgerGet(time.Time{}, ledgerBucket, []byte(saltKey))
	if a.salt != nil || err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	if err := a.Await(ctx, a.Machine.Migrated); err != nil { // older formats may have no digest
		return errors.New("the cluster has not upgraded its old data format yet: upgrade and start all members")
	}
	create := state.Op{Key: []byte(saltKey), Value: []byte(rand.Text()), If: state.Absent}
	if err := a.writeLedger(ctx, create); err != nil {
		return errNoQuorum
	}
	a.salt, err = a.Machine.LedgerGet(time.Time{}, ledgerBucket, []byte(saltKey))
	return err
}

// mask returns the value with which the digest at an index is XORed in a name. From two plain
// digests, a reader of the bucket could compute four bytes of the commands between them.
func (a *archiver) mask(index uint64) uint32 {
	mac := hmac.New(sha256.New, a.salt)
	mac.Write(binary.BigEndian.AppendUint64(nil, index))
	return binary.BigEndian.Uint32(mac.Sum(nil))
}

func (a *archiver) position(index, term uint64, digest uint32) chain.Position {
	return chain.Position{Index: index, Term: uint32(term), Digest: digest ^ a.mask(index)}
}
