// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
)

// What happens to the data of a former member of this machine (package datadir):
//
//	it never stored anything                       deleted at once
//	it followed this cluster until its removal     deleted when this member has caught up
//	otherwise                                      kept until an administrator deletes it

// existingData lists what a newly created member does not have and clients would miss.
// It returns "" if there is nothing.
func (d *Daemon) existingData(ctx context.Context) string {
	var found []string
	if rev := d.store.Revision(); rev > 1 {
		found = append(found, fmt.Sprintf("keys up to revision %d", rev))
	}
	if n := d.machine.Leases().Len(); n > 0 {
		found = append(found, fmt.Sprintf("%d leases", n))
	}
	if tokens, err := d.pki.Tokens(ctx); err == nil {
		open := 0
		for _, t := range tokens {
			if t.Left > 0 && t.Revoked.IsZero() && time.Now().Before(t.Expires) {
				open++
			}
		}
		if open > 0 {
			found = append(found, fmt.Sprintf("%d unused tokens", open))
		}
	}
	return strings.Join(found, ", ")
}

// isUnused reports whether this member is alone and has never stored anything, as after
// the start that follows the installation of a package.
func (d *Daemon) isUnused(ctx context.Context) bool {
	if d.hasPeers() || d.store.Salvaging() || d.node.AwaitReadIndex(ctx) != nil {
		return false
	}
	if !d.stateIsEmpty() || len(d.machine.Members()) > 1 || d.machine.Source() != 0 || d.existingData(ctx) != "" {
		return false
	}
	others, err := d.pki.ListIssued(ctx, func(c pki.IssuedCertificate) bool { return c.Member != d.dir.MemberID() })
	if err != nil || len(others) > 0 {
		return false
	}
	ca, err := d.pki.CAStatus(ctx, nil)
	return err == nil && ca.Version == 0
}

// stateIsEmpty reads only memory, so it also works after the member has stopped.
func (d *Daemon) stateIsEmpty() bool {
	rules := d.machine.Rules()
	return d.machine.Store().Revision() == 1 && d.machine.Leases().Len() == 0 && len(rules.Users())+len(rules.Roles()) == 0
}

// replaceMember returns the step of a restart that gives the directory to a new member or
// an agent. Clients may write until the restart, so it looks at the state again.
func (d *Daemon) replaceMember(unused bool) func() error {
	return func() error {
		d.dir.SetUnused(unused && d.stateIsEmpty())
		return d.dir.Reopen(d.config().RaftLog)
	}
}

// deleteReplaced deletes the kept directories whose data this member has received from
// its cluster.
func (d *Daemon) deleteReplaced(ctx context.Context) error {
	if err := d.dir.FinishDeletions(); err != nil {
		d.log.Warn("cannot finish deleting kept data", "cause", err)
	}
	for _, name := range d.dir.KeptNames() {
		path := d.dir.KeptPath(name)
		member, receipt := d.dir.KeptReceipt(name)
		if receipt == nil || !d.awaitCaughtUp(ctx) || !d.hasReceipt(member, receipt) {
			d.log.Warn("the data of a former member is kept", "path", path)
		} else if err := d.dir.DeleteKept(name); err != nil {
			d.log.Warn("cannot delete the data of a former member", "path", path, "cause", err)
		} else {
			d.log.Info("this member has caught up: the data of the member that it replaces is deleted", "path", path)
		}
	}
	return nil
}

// receiptBucket of the ledger has a random value for each removed member, stored just
// before its removal. A cluster that was put back to an earlier time may remove the same
// member again, and reach the same revision, but has another receipt.
const receiptBucket = "members/receipts"

// storeReceipt returns nil if it fails: the removed member then keeps its data.
func (d *Daemon) storeReceipt(ctx context.Context, member uint64) []byte {
	receipt := []byte(rand.Text())
	if _, err := (ledger{d}).Commit(ctx, []pki.Op{{Bucket: receiptBucket, Key: []byte(hexid.Padded(member)), Value: receipt}}); err != nil {
		return nil
	}
	return receipt
}

// receiptOf returns the receipt that this member's state has, or nil.
func (d *Daemon) receiptOf(member uint64) []byte {
	receipt, _ := d.machine.LedgerGet(time.Now(), receiptBucket, []byte(hexid.Padded(member))) // nil keeps the data
	return receipt
}

// hasReceipt reports whether this member's state has the history of a removed one.
func (d *Daemon) hasReceipt(member uint64, receipt []byte) bool {
	return d.machine.Removed(member) && bytes.Equal(d.receiptOf(member), receipt)
}

// awaitCaughtUp waits until this member has its role and everything that is committed.
// It returns false if ctx ends first.
func (d *Daemon) awaitCaughtUp(ctx context.Context) bool {
	for {
		m, listed := cluster.FindMember(d.node.Members(), d.dir.MemberID())
		record, _ := d.machine.Member(m.ID)
		if listed && (!m.Learner || record.Learner) && d.node.AwaitReadIndex(ctx) == nil {
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(d.config().ElectionTimeout):
		}
	}
}

// keptData describes the kept directories for the status.
func (d *Daemon) keptData() []*admin.KeptData {
	var all []*admin.KeptData
	for _, name := range d.dir.KeptNames() {
		kept := &admin.KeptData{Name: name, Path: d.dir.KeptPath(name), Bytes: d.dir.KeptBytes(name)}
		if member, receipt := d.dir.KeptReceipt(name); receipt != nil {
			_, registered := d.machine.Member(d.dir.MemberID())
			kept.Temporary = !registered || d.hasReceipt(member, receipt)
		}
		all = append(all, kept)
	}
	return all
}

// deleteKept deletes a kept directory for an administrator.
func (d *Daemon) deleteKept(name string) error {
	if !slices.Contains(d.dir.KeptNames(), name) {
		return status.Errorf(codes.NotFound, "this machine keeps no data with the name %q; cleatctl status shows what it keeps", name)
	}
	if err := d.dir.DeleteKept(name); err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	d.log.Info("the data of a former member is deleted on request", "path", d.dir.KeptPath(name))
	return nil
}
