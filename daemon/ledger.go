// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"time"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/state"
)

// ledger gives the CA access to the replicated ledger, with linearizable reads. It
// refers to the member because the certificates open before the raft log.
type ledger struct{ *member }

var _ pki.Ledger = ledger{}

func (l ledger) Get(ctx context.Context, bucket string, key []byte) ([]byte, error) {
	if err := l.node.AwaitReadIndex(ctx); err != nil {
		return nil, err
	}
	return l.machine.LedgerGet(time.Now(), bucket, key)
}

func (l ledger) List(ctx context.Context, bucket string, prefix []byte) ([]pki.Item, error) {
	if err := l.node.AwaitReadIndex(ctx); err != nil {
		return nil, err
	}
	return toPKIItems(l.machine.LedgerList(time.Now(), bucket, prefix))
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

// Commit returns false if a condition did not hold.
func (l ledger) Commit(ctx context.Context, ops []pki.Op) (bool, error) {
	plain := make([]state.Op, len(ops))
	for i, op := range ops {
		plain[i] = state.Op{
			Bucket: op.Bucket, Key: op.Key, Value: op.Value, Expires: op.Expires,
			If: ledgerConditions[op.If], Old: op.Old,
		}
	}
	return cluster.Committed(l.node.Propose(ctx, state.LedgerCommand(time.Now(), plain)))
}

// localLedger gives the CA this member's copy of the ledger, for every handshake
// and while the member has no connection to the others.
type localLedger struct{ *state.Machine }

var _ pki.Replica = localLedger{}

func (r localLedger) Get(bucket string, key []byte) ([]byte, error) {
	return r.LedgerGet(time.Now(), bucket, key)
}

func (r localLedger) List(bucket string, prefix []byte) ([]pki.Item, error) {
	return toPKIItems(r.LedgerList(time.Now(), bucket, prefix))
}

func (r localLedger) Changed(bucket string) <-chan struct{} { return r.LedgerChanged(bucket) }
