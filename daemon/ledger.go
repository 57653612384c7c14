// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
)

// ledger gives the CA access to the replicated ledger, with linearizable reads.
//
// An item counts as expired only by the confirmed time: the CA overwrites what it does
// not see, and draws conclusions from it that cannot be undone.
type ledger struct {
	machine *state.Machine
	view    *late[cluster.View] // the certificates open before the raft log
}

var _ pki.Ledger = ledger{}

func (l ledger) now() time.Time { return l.machine.ConfirmedTime(time.Now()) }

func (l ledger) Get(ctx context.Context, bucket string, key []byte) ([]byte, error) {
	if err := l.view.get().Node.AwaitReadIndex(ctx); err != nil {
		return nil, err
	}
	return l.machine.LedgerGet(l.now(), bucket, key)
}

func (l ledger) List(ctx context.Context, bucket string, prefix []byte) ([]pki.Item, error) {
	if err := l.view.get().Node.AwaitReadIndex(ctx); err != nil {
		return nil, err
	}
	return toPKIItems(l.machine.LedgerList(l.now(), bucket, prefix))
}

func toPKIItems(found []state.Item, err error) ([]pki.Item, error) {
	items := make([]pki.Item, len(found))
	for i, f := range found {
		items[i] = pki.Item(f)
	}
	return items, err
}

var ledgerConditions = map[pki.Condition]state.Condition{
	pki.Always: state.Always,
	pki.Absent: state.Absent,
	pki.Equals: state.Equals,
}

// maxClockLag is how far the time of day may be behind the expected time. Beyond it, new
// items get a later expiry, because a correction of the clock would delete them early.
const maxClockLag = 5 * time.Minute

// Commit returns false if a condition did not hold.
func (l ledger) Commit(ctx context.Context, ops []pki.Op) (bool, error) {
	behind := time.Until(l.machine.ExpectedTime())
	plain := make([]state.Op, len(ops))
	for i, op := range ops {
		if behind > maxClockLag && !op.Expires.IsZero() {
			op.Expires = op.Expires.Add(behind)
		}
		plain[i] = state.Op{
			Bucket: op.Bucket, Key: op.Key, Value: op.Value, Expires: op.Expires,
			If: ledgerConditions[op.If], Old: op.Old, Check: op.Check,
		}
	}
	return cluster.Committed(l.view.get().Node.Propose(ctx, state.LedgerCommand(l.now(), plain)))
}

// localLedger gives the CA this member's copy of the ledger, for every handshake
// and while the member has no connection to the others. It shows an item until it is
// deleted, because its readers read again only after a change.
type localLedger struct{ *state.Machine }

var _ pki.Replica = localLedger{}

func (r localLedger) Get(bucket string, key []byte) ([]byte, error) {
	return r.LedgerGet(time.Time{}, bucket, key)
}

func (r localLedger) List(bucket string, prefix []byte) ([]pki.Item, error) {
	return toPKIItems(r.LedgerList(time.Time{}, bucket, prefix))
}

func (r localLedger) Changed(bucket string) <-chan struct{} { return r.LedgerChanged(bucket) }
