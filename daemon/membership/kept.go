// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"bytes"
	"context"
	"crypto/rand"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
)

// When the data of a former member is deleted
//
// A machine that joins a cluster moves the data of its former member to a kept directory (package
// datadir). That may be the last copy of acknowledged writes, so its fate depends on what is known
// about the former member:
//
//	it was corrupt, and this member repairs it   see deletion.go in package repair
//	it followed this cluster until its removal   deleted when this member has caught up; see below
//	otherwise                                    kept until an administrator deletes it
//
// The second case rests on a receipt. That is a random value which the leader commits to the ledger
// just before it removes the member. The member notes the receipt in its own directory if it has
// applied that entry, or if the leader that it follows sends it along with the dismissal. Either
// way, the member's history is that of the cluster that made the receipt.
//
// DeleteReplaced deletes a kept directory only if all of these conditions hold. W is an
// acknowledged write that the former member has.
//
//  1. The directory has a receipt, belongs to this member's cluster, and no recovery has begun on
//     it (datadir.Dir.KeptReceipt).
//
//     Without it: the other members are reset to disk images from before W while the member is
//     down, and an administrator removes it. It has never followed that history, and is the only
//     one with W.
//
//  2. This member has its final role, and has applied everything that is committed
//     (awaitCaughtUp). Until then its own state cannot decide the next two conditions, and the
//     cluster is a copy of the data short.
//
//  3. This member's state has the removal, and the same receipt (hasReceipt). It has then applied
//     the entry with the receipt, and all entries before it.
//
//     The removal alone is not enough, nor is a revision. Without the receipt: the member is
//     removed after W. The cluster is then reset to images from before W, accepts other writes, and
//     removes the member again. It has the same removal and the same revision, but not W.
//
//  4. No CORRUPT alarm has been raised since the receipt was made. None is stored during an alarm
//     (storeReceipt), an alarm voids all that exist (VoidReceipts), and none counts while an alarm
//     stands (hasReceipt).
//
//     The alarm says that the members' data differs, and the majority may be the one that is wrong.
//     Without this condition: the only member with the right value of W is removed as the odd one
//     out, joins again, copies the wrong value, and deletes the right one.
//
//  5. This member and every voter respond, and know of no corrupt file (Config.CopiesAreIntact).
//     The deletion waits for that.
//
//     Without it: the block with W is corrupt on the other members, whose scrubs have reported it,
//     and on this one's failing disk. The kept directory has the only readable copy.
//
// What is not covered:
//
//   - A difference that no comparison has found yet, or a corrupt file that no scrub has, because
//     this deletion waits for neither.
//   - An alarm that is disarmed before any member could commit the voiding.
//   - A removal for which the leader fails to store a receipt, after an earlier one was refused.
//     The earlier receipt still counts, but proves the history only up to that attempt.

// DeleteReplaced deletes the kept directories for which the conditions above hold, and logs those
// that stay. It decides once per start of the member, and never fails.
func (s *Service) DeleteReplaced(ctx context.Context) error {
	if err := s.Dir.FinishDeletions(); err != nil {
		s.Logger.Warn("cannot finish deleting kept data", "cause", err)
	}
	for _, name := range s.Dir.KeptNames() {
		_, repairToken := s.Dir.KeptRepair(name)
		if repairToken != "" {
			continue // package repair decides, even if the directory has a receipt
		}
		path := s.Dir.KeptPath(name)
		proved := s.awaitProof(ctx, name)
		if !proved {
			s.Logger.Warn("the data of a former member is kept", "path", path)
			continue
		}
		if err := s.Dir.DeleteKept(name); err != nil {
			s.Logger.Warn("cannot delete the data of a former member", "path", path, "cause", err)
			continue
		}
		s.Logger.Info("this member has caught up: the data of the member that it replaces is deleted", "path", path)
	}
	return nil
}

// awaitProof reports whether conditions 1 to 5 hold for a kept directory. If it has a receipt,
// awaitProof waits for conditions 2 and 5, and returns false if ctx is done first.
func (s *Service) awaitProof(ctx context.Context, name string) bool {
	member, receipt := s.Dir.KeptReceipt(name)
	if receipt == nil {
		return false
	}
	pause := backoff.Delay{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	for {
		if err := s.awaitCaughtUp(ctx); err != nil {
			return false
		}
		intact := s.CopiesAreIntact(ctx) // it may take seconds, so the receipt is read afterwards
		if !hasReceipt(s.Machine, member, receipt) {
			return false
		}
		if intact {
			return true
		}
		if err := pause.Wait(ctx); err != nil {
			return false
		}
	}
}

// awaitCaughtUp waits until this member has its role and everything that is committed. It fails
// only if ctx is done first.
func (s *Service) awaitCaughtUp(ctx context.Context) error {
	for {
		if s.HasRole(s.Self) {
			if err := s.Node.AwaitReadIndex(ctx); err == nil {
				return nil
			}
		}
		if err := backoff.Sleep(ctx, s.Settings.Config().ElectionTimeout); err != nil {
			return err
		}
	}
}

// HasRole reports whether a member has the role that it joined for: it is a voter, a permanent
// learner, or a standby for which no seat is free. A future voter is a learner until it has caught up.
func (s *Service) HasRole(id uint64) bool {
	m, listed := cluster.FindMember(s.Node.Members(), id)
	record, _ := s.Machine.Member(id)
	awaitsPromotion := m.Learner && !record.Learner && !s.isFull()
	return listed && !awaitsPromotion
}

// receiptBucket is the ledger's bucket of receipts. The key is the ID of the removed member.
const receiptBucket = "members/receipts"

// storeReceipt commits a new receipt for a member that is about to be removed. It returns nil if it
// fails, and the dismissal then has no receipt. During a CORRUPT alarm the member gets none, and
// loses that of an earlier attempt to remove it.
func (s *Service) storeReceipt(ctx context.Context, member uint64) []byte {
	var receipt []byte // nil deletes
	if !cluster.IsCorrupt(s.Machine) {
		receipt = []byte(rand.Text())
	}
	put := state.Op{Bucket: receiptBucket, Key: []byte(hexid.Padded(member)), Value: receipt}
	_, err := cluster.Committed(s.Node.Propose(ctx, state.LedgerCommand(time.Now(), []state.Op{put})))
	if err != nil {
		return nil
	}
	return receipt
}

// receiptOf returns a member's receipt from the ledger, or nil if there is none.
func receiptOf(machine *state.Machine, member uint64) []byte {
	receipt, _ := machine.LedgerGet(time.Now(), receiptBucket, []byte(hexid.Padded(member))) // nil keeps the data
	return receipt
}

// hasReceipt reports whether conditions 3 and 4 hold for a removed member's receipt, which must not
// be nil.
func hasReceipt(machine *state.Machine, member uint64, receipt []byte) bool {
	if cluster.IsCorrupt(machine) || !machine.Removed(member) {
		return false
	}
	return bytes.Equal(receiptOf(machine, member), receipt)
}

// VouchesFor reports whether a member was removed, and no CORRUPT alarm has been raised since: the
// ledger still has the member's receipt. A member that cannot run never learns its receipt. For nil,
// any receipt therefore counts, and only the join token of package repair identifies the history.
func (s *Service) VouchesFor(member uint64, receipt []byte) bool {
	if receipt == nil {
		receipt = receiptOf(s.Machine, member)
	}
	return receipt != nil && hasReceipt(s.Machine, member, receipt)
}

// VoidReceipts deletes all receipts whenever a CORRUPT alarm stands, until ctx is done. So the data
// of removed members also stays after the alarm is disarmed. Every member runs it, because any
// ledger may be the corrupt one, and lack a receipt that the others have. It never fails.
func (s *Service) VoidReceipts(ctx context.Context) error {
	for ctx.Err() == nil {
		changed := s.Machine.MembersChanged() // it also reports changes of the alarms
		var retry <-chan time.Time
		if err := s.voidReceiptsIfCorrupt(ctx); err != nil && ctx.Err() == nil {
			s.Logger.Warn("cannot record that removed members must keep their data; retrying", "cause", err)
			retry = time.After(s.Settings.Config().RequestTimeout())
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-retry:
		}
	}
	return nil
}

// voidReceiptsIfCorrupt deletes the receipts that this member knows, if a CORRUPT alarm stands.
func (s *Service) voidReceiptsIfCorrupt(ctx context.Context) error {
	if !cluster.IsCorrupt(s.Machine) {
		return nil
	}
	receipts, err := s.Machine.LedgerList(time.Now(), receiptBucket, nil)
	if err != nil || len(receipts) == 0 {
		return err
	}
	var deletes []state.Op
	for _, r := range receipts {
		deletes = append(deletes, state.Op{Bucket: receiptBucket, Key: r.Key})
	}
	_, err = cluster.Committed(s.Node.Propose(ctx, state.LedgerCommand(time.Now(), deletes)))
	return err
}

// KeptData describes the kept directories for the status. One is temporary if it is expected to be
// deleted automatically. machine is nil for an agent, whose kept directories have no receipts.
func KeptData(dir *datadir.Dir, machine *state.Machine) []*admin.KeptData {
	var all []*admin.KeptData
	for _, name := range dir.KeptNames() {
		kept := &admin.KeptData{Name: name, Path: dir.KeptPath(name), Bytes: dir.KeptBytes(name)}
		member, receipt := dir.KeptReceipt(name)
		if receipt != nil {
			// A member that has not applied its own arrival cannot tell, and expects the usual case.
			_, registered := machine.Member(dir.MemberID())
			kept.Temporary = !registered || hasReceipt(machine, member, receipt)
		}
		all = append(all, kept)
	}
	return all
}
