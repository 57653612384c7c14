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

	"github.com/cleatd/cleat/daemon/internal/chain"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// relation says how the end of a chain relates to this member's history.
type relation int

const (
	foreign relation = iota // the cluster does not have it, as after a start from an old disk image
	earlier                 // the log no longer reaches back to it, so it is presumed to be ours
	ours
)

// look lists the chain, and sets a.tip, a.newest and a.restorable.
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
	// An empty first chain is chosen again: a disk that was not mounted may have later ones.
	related := foreign
	if a.chain != nil && (a.chain.Tip() != nil || a.base != nil || a.chain.Number > 1) {
		if time.Since(a.listed) > relistInterval || a.isBroken(a.chain.Newest()) {
			err = a.relist(ctx)
		} else {
			err = a.chain.Refresh(ctx)
		}
		if err == nil {
			related, err = a.relate(ctx, a.chain.Tip())
		}
	}
	if err == nil && related == foreign {
		related, err = a.chooseChain(ctx)
	}
	if err != nil {
		return err
	}
	if a.chain.Newest() != nil {
		a.lost = ""
		if !a.stopping && !a.hadChain() {
			a.recordTarget(ctx)
		}
	} else if a.newest != nil || a.lost == "" && a.hadChain() {
		a.lost = fmt.Sprintf("the continuous backup has a gap, because the objects of %v were missing: "+
			"check that their disk is mounted, and that nothing else deletes them", a.chain.ID)
	}
	a.tip, a.newest, a.restorable = a.chain.Tip(), a.chain.Newest(), a.restorableEnd()
	if related != ours {
		a.tip = nil
	}
	if a.base != nil && (a.tip == nil || a.tip.To.Index < a.base.To.Index) {
		a.tip = a.base
	}
	return nil
}

// restorableEnd returns the newest listed object that this member's recipients can restore, or nil.
func (a *archiver) restorableEnd() *chain.Object {
	if end := a.chain.NewestFor(a.keys); !a.isBroken(end) {
		return end
	}
	return nil
}

// relist also finds what was deleted, and the bases that others have completed.
func (a *archiver) relist(ctx context.Context) error {
	whole, err := chain.Open(ctx, a.store, a.chain.ID)
	if err == nil {
		a.chain, a.listed = whole, time.Now()
	}
	return err
}

// chooseChain takes the last chain that is ours. Otherwise it takes the last of all, or if that
// is foreign, a new one. Several clusters that run from one disk image so keep to their own.
func (a *archiver) chooseChain(ctx context.Context) (related relation, err error) {
	ids, err := chain.List(ctx, a.store, a.ClusterID)
	if err != nil {
		return 0, err
	}
	var chosen *chain.Chain
	for i, id := range slices.Backward(ids) {
		c, err := chain.Open(ctx, a.store, id)
		if err != nil {
			return 0, err
		}
		r, err := a.relate(ctx, c.Tip())
		if err != nil {
			return 0, err
		}
		if r == ours || i == len(ids)-1 {
			chosen, related = c, r
		}
		if r == ours {
			break
		}
	}
	if related == foreign {
		next := chain.ID{Cluster: a.ClusterID, Number: 1}
		if chosen != nil {
			next.Number += chosen.Number
			a.lost = fmt.Sprintf("the cluster lacks changes that its continuous backup has, as after a start from an old disk image: "+
				"it has begun %v, and the earlier chain is kept until you delete it", next)
		}
		chosen, err = chain.Open(ctx, a.store, next)
		if err != nil {
			return 0, err
		}
	}
	a.chain, a.listed, a.base, a.newest, a.restorable = chosen, time.Now(), nil, nil, nil
	return related, nil
}

// relate compares digests: a member that starts from an old disk image repeats indexes and terms.
// The listing precedes the read index, so a cluster that has lost nothing has reached the object.
func (a *archiver) relate(ctx context.Context, o *chain.Object) (relation, error) {
	if o == nil {
		return earlier, nil
	}
	if a.tip != nil && a.tip.To == o.To {
		return ours, nil
	}
	isAhead := func() bool { return o.To.Index > a.Node.Status().Applied || o.Revision > a.Store.Revision() }
	if isAhead() && a.stopping {
		return 0, errChainAhead
	}
	if isAhead() && !a.catchUp(ctx) {
		return 0, errNoQuorum
	}
	if isAhead() {
		return foreign, nil
	}
	digest := o.To.Digest ^ a.mask(o.To.Index)
	have, known := a.Machine.DigestAt(o.To.Index)
	if !known {
		for e, err := range a.Node.AppliedEntries(o.To.Index) {
			if errors.Is(err, raft.ErrTruncated) {
				break
			} else if err != nil {
				return 0, err
			}
			digest = state.DigestAfter(digest, e.Commands)
			have, known = a.Machine.DigestAt(e.Index)
			if known {
				break
			}
		}
	}
	switch {
	case !known:
		return earlier, nil
	case have == digest:
		return ours, nil
	}
	return foreign, nil
}

// loadSalt creates the salt if the cluster has none.
func (a *archiver) loadSalt(ctx context.Context) (err error) {
	a.salt, err = a.Machine.LedgerGet(time.Time{}, ledgerBucket, []byte(saltKey))
	if a.salt != nil || err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	if a.Await(ctx, a.Machine.HasDigest) != nil {
		return errors.New("a member is too old for continuous backups: upgrade all of them")
	}
	create := state.Op{Key: []byte(saltKey), Value: []byte(rand.Text()), If: state.Absent}
	if a.writeLedger(ctx, create) != nil {
		return errNoQuorum
	}
	a.salt, err = a.Machine.LedgerGet(time.Time{}, ledgerBucket, []byte(saltKey))
	return err
}

// mask hides the digest in a name. From two digests, a reader of the bucket could otherwise
// compute four bytes of the commands between them.
func (a *archiver) mask(index uint64) uint32 {
	mac := hmac.New(sha256.New, a.salt)
	mac.Write(binary.BigEndian.AppendUint64(nil, index))
	return binary.BigEndian.Uint32(mac.Sum(nil))
}

func (a *archiver) position(index, term uint64, digest uint32) chain.Position {
	return chain.Position{Index: index, Term: uint32(term), Digest: digest ^ a.mask(index)}
}
