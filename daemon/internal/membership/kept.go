// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"bytes"
	"context"
	"crypto/rand"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/state"
)

// What happens to the data of a former member of this machine (package datadir):
//
//	it never stored anything                       deleted at once
//	it followed this cluster until its removal     deleted when this member has caught up
//	it was corrupt, and this member repairs it     see package repair
//	otherwise                                      kept until an administrator deletes it

// DeleteReplaced deletes the kept directories whose data this member has received from
// its cluster.
func (s *Service) DeleteReplaced(ctx context.Context) error {
	if err := s.Dir.FinishDeletions(); err != nil {
		s.Logger.Warn("cannot finish deleting kept data", "cause", err)
	}
	for _, name := range s.Dir.KeptNames() {
		if _, token := s.Dir.KeptRepair(name); token != "" {
			continue
		}
		path := s.Dir.KeptPath(name)
		member, receipt := s.Dir.KeptReceipt(name)
		if receipt == nil || !s.awaitCaughtUp(ctx) || !hasReceipt(s.Machine, member, receipt) {
			s.Logger.Warn("the data of a former member is kept", "path", path)
		} else if err := s.Dir.DeleteKept(name); err != nil {
			s.Logger.Warn("cannot delete the data of a former member", "path", path, "cause", err)
		} else {
			s.Logger.Info("this member has caught up: the data of the member that it replaces is deleted", "path", path)
		}
	}
	return nil
}

// receiptBucket of the ledger has a random value for each removed member, stored just
// before its removal. A cluster that was put back to an earlier time may remove the same
// member again, and reach the same revision, but has another receipt.
const receiptBucket = "members/receipts"

// storeReceipt returns nil if it fails: the removed member then keeps its data. During a
// CORRUPT alarm that member may have the last intact copy, so it gets none, and loses
// that of an earlier attempt.
func (s *Service) storeReceipt(ctx context.Context, member uint64) []byte {
	var receipt []byte // nil deletes
	if !cluster.IsCorrupt(s.Machine) {
		receipt = []byte(rand.Text())
	}
	put := state.Op{Bucket: receiptBucket, Key: []byte(hexid.Padded(member)), Value: receipt}
	if _, err := cluster.Committed(s.Node.Propose(ctx, state.LedgerCommand(time.Now(), []state.Op{put}))); err != nil {
		return nil
	}
	return receipt
}

// VoidReceipts deletes all receipts during a CORRUPT alarm, so that the data of removed
// members outlasts the alarm. Every member runs it, because any ledger may be the corrupt one.
func (s *Service) VoidReceipts(ctx context.Context) error {
	for ctx.Err() == nil {
		changed := s.Machine.MembersChanged() // or the alarms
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

func receiptOf(machine *state.Machine, member uint64) []byte {
	receipt, _ := machine.LedgerGet(time.Now(), receiptBucket, []byte(hexid.Padded(member))) // nil keeps the data
	return receipt
}

// hasReceipt reports whether this member's state has the history of a removed one.
// During a CORRUPT alarm, the state is not trusted to have it.
func hasReceipt(machine *state.Machine, member uint64, receipt []byte) bool {
	return !cluster.IsCorrupt(machine) && machine.Removed(member) && bytes.Equal(receiptOf(machine, member), receipt)
}

// VouchesFor reports whether a member was removed, and no CORRUPT alarm was raised since.
func (s *Service) VouchesFor(member uint64) bool {
	receipt := receiptOf(s.Machine, member)
	return receipt != nil && hasReceipt(s.Machine, member, receipt)
}

// HasRole reports whether a member is a voter or a permanent learner.
func (s *Service) HasRole(id uint64) bool {
	m, listed := cluster.FindMember(s.Node.Members(), id)
	record, _ := s.Machine.Member(id)
	return listed && (!m.Learner || record.Learner)
}

// awaitCaughtUp waits until this member has its role and everything that is committed.
// It returns false if ctx is done first.
func (s *Service) awaitCaughtUp(ctx context.Context) bool {
	for {
		if s.HasRole(s.Self) && s.Node.AwaitReadIndex(ctx) == nil {
			return true
		}
		if backoff.Sleep(ctx, s.Settings.Config().ElectionTimeout) != nil {
			return false
		}
	}
}

// KeptData describes the kept directories for the status. An agent has no machine.
func KeptData(dir *datadir.Dir, machine *state.Machine) []*admin.KeptData {
	var all []*admin.KeptData
	for _, name := range dir.KeptNames() {
		kept := &admin.KeptData{Name: name, Path: dir.KeptPath(name), Bytes: dir.KeptBytes(name)}
		if member, receipt := dir.KeptReceipt(name); receipt != nil {
			_, registered := machine.Member(dir.MemberID())
			kept.Temporary = !registered || hasReceipt(machine, member, receipt)
		}
		all = append(all, kept)
	}
	return all
}
