// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strconv"
	"time"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/internal/chain"
	"github.com/cleatd/cleat/state"
)

// What no listing shows is noted in the ledger, where it outlasts a restart and reaches all
// members. The keys name the cluster, because a restore keeps the ledger.

const ledgerBucket, saltKey = "backup", "salt"

func (s *Service) note(ctx context.Context, key []byte, value string) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	op := state.Op{Bucket: ledgerBucket, Key: key, Value: []byte(value)}
	_, err := cluster.Committed(s.Node.Propose(ctx, state.LedgerCommand(time.Time{}, []state.Op{op})))
	return err
}

func (s *Service) noted(key []byte) string {
	value, _ := s.Machine.LedgerGet(time.Time{}, ledgerBucket, key) // the store reports its own failure
	return string(value)
}

// targetKey names the last target in which this member has found a restorable chain, which may
// vanish while it is stopped. Each member has its own, since one path may be another disk on each machine.
func (a *archiver) targetKey() []byte { return fmt.Appendf(nil, "target/%x/%x", a.ClusterID, a.Self) }

// target includes the server, which a bucket's URL does not name.
func (a *archiver) target() string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(a.config.ContinuousBackupTo+" "+a.config.BackupS3Endpoint)))
}

func (a *archiver) noteTarget(ctx context.Context) {
	_ = a.note(ctx, a.targetKey(), a.target()) // the next look tries again
}

func (a *archiver) hadChain() bool { return a.noted(a.targetKey()) == a.target() }

// recipientsKey names the fingerprint of the recipients with which a member last made backups.
func (a *archiver) recipientsKey(member uint64) []byte {
	return fmt.Appendf(nil, "recipients/%x/%x", a.ClusterID, member)
}

// noteRecipients reports whether it has succeeded.
func (a *archiver) noteRecipients(ctx context.Context) bool {
	return a.note(ctx, a.recipientsKey(a.Self), fmt.Sprint(a.keys.Fingerprint())) == nil
}

func (a *archiver) hasRecipients(member uint64, fingerprint uint32) bool {
	return a.noted(a.recipientsKey(member)) == fmt.Sprint(fingerprint)
}

// brokenKey names the log index at which a verification last found a broken chain. It holds for
// every target, at the cost of a base in those that are whole.
func (s *Service) brokenKey() []byte { return fmt.Appendf(nil, "broken/%x", s.ClusterID) }

// NoteBroken makes all members count nothing as restorable until a later base is complete.
func (s *Service) NoteBroken(ctx context.Context) error {
	if !s.catchUp(ctx) { // the index must be above every base
		return errNoQuorum
	}
	return s.note(ctx, s.brokenKey(), strconv.FormatUint(s.Node.Status().Applied, 10))
}

// isBroken reports whether a restore of o begins at a base from before that note.
func (s *Service) isBroken(o *chain.Object) bool {
	index, _ := strconv.ParseUint(s.noted(s.brokenKey()), 10, 64) // zero without a note
	base, _ := o.LastBase()
	return base != nil && base.To.Index <= index
}
