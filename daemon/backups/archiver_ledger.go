// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strconv"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/state"
)

// The archiver persists some state in the replicated ledger, because it cannot be derived from
// the objects in the target. The keys that describe a chain include the cluster ID, so that a
// recovered cluster, which inherits the ledger, ignores those of its predecessor.

const ledgerBucket, saltKey = "backup", "salt"

func (s *Service) writeLedger(ctx context.Context, op state.Op) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	op.Bucket = ledgerBucket
	_, err := cluster.Committed(s.Node.Propose(ctx, state.LedgerCommand(time.Time{}, []state.Op{op})))
	return err
}

func (s *Service) readLedger(key []byte) string {
	value, _ := s.Machine.LedgerGet(time.Time{}, ledgerBucket, key) // the store reports its own failure
	return string(value)
}

// targetKey holds the last target in which this member found a restorable chain, so that it
// detects a chain that vanished while it was stopped. The key is per member, because the same
// path may be a different disk on each machine.
func (a *archiver) targetKey() []byte { return fmt.Appendf(nil, "target/%x/%x", a.ClusterID, a.Self) }

func (a *archiver) target() string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(targetID(a.config, a.config.ContinuousBackupTo))))
}

func (a *archiver) recordTarget(ctx context.Context) {
	_ = a.writeLedger(ctx, state.Op{Key: a.targetKey(), Value: []byte(a.target())}) // the next look tries again
}

func (a *archiver) hadChain() bool { return a.readLedger(a.targetKey()) == a.target() }

// wantsBaseKey has no content. A write to it is a change that the chain lacks; see archiver.
const wantsBaseKey = "wants-base"

// brokenKey holds the log index at which a verification last found a broken chain. It applies to
// all targets, so intact ones get a new base too.
func (s *Service) brokenKey() []byte { return fmt.Appendf(nil, "broken/%x", s.ClusterID) }

// MarkBroken invalidates all existing bases: no member reports a restorable moment until a new
// base is complete.
func (s *Service) MarkBroken(ctx context.Context) error {
	if !s.catchUp(ctx) { // the index must be above every base
		return errNoQuorum
	}
	return s.writeLedger(ctx, state.Op{Key: s.brokenKey(), Value: fmt.Append(nil, s.Node.Status().Applied)})
}

// isBroken reports whether a restore of o begins at a base that a verification has invalidated.
func (s *Service) isBroken(o *chain.Object) bool {
	if s.continuous.unmarked.Load() {
		return o != nil
	}
	index, err := strconv.ParseUint(s.readLedger(s.brokenKey()), 10, 64)
	if err != nil { // the key is absent
		return false
	}
	base, _ := o.LastBase()
	return base != nil && base.To.Index <= index
}
