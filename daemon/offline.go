// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/handover"
	"github.com/cleatd/cleat/daemon/internal/recovery"
	"github.com/cleatd/cleat/daemon/internal/restore"
	"github.com/cleatd/cleat/raft"
)

// The commands in this file work on the data directory of a cleatd that is stopped.

// RestoreOptions configures a restore.
type RestoreOptions = restore.Options

// RestoreProgress counts the bytes that a restore has read.
type RestoreProgress = restore.Progress

// RestoreResult describes the restored cluster.
type RestoreResult = restore.Result

// Restore creates a new cluster of one member, with the keys, leases, users and
// roles of a snapshot. It checks the whole file before it writes anything. A
// failure or a crash leaves the old member or the new one; a directory that had
// none does not start until the restore is repeated. Errors that the
// administrator can fix wrap ErrConfig.
func Restore(o Options, r RestoreOptions) (RestoreResult, error) {
	return restore.Run(newProcess(o), r)
}

// RecoverOptions configures a recovery.
type RecoverOptions = recovery.Options

// IgnoreBackupFlag is the flag that a refusal names for RecoverOptions.IgnoreNewerBackup.
const IgnoreBackupFlag = recovery.IgnoreBackupFlag

// RecoverResult describes the cluster after a recovery.
type RecoverResult = recovery.Result

// Recover turns a stopped member into a new cluster of one, after the majority
// of its cluster is permanently lost. Writes that the member has not received
// are lost; one that has not caught up since it joined is refused, and so is one
// whose backup is ahead of its log. Recover can be interrupted and repeated; a
// member that it has begun to change does not start until then.
// Errors that the administrator can fix wrap ErrConfig.
func Recover(o Options, r RecoverOptions) (RecoverResult, error) {
	return recovery.Stopped(newProcess(o), r)
}

// ReadLogEnd returns the end of a stopped member's log, by which the member to
// recover is chosen. It leaves the member as it is.
func ReadLogEnd(o Options) (raft.LogEnd, error) {
	return recovery.ReadLogEnd(&o.Config, o.Logger)
}

// Join replaces a stopped member, which need not be able to start, by a new member of the
// cluster that has created the token. The old data moves to kept/ after the admission, and
// only if confirm returns true; nil refuses. Errors that the administrator can fix wrap
// ErrConfig.
func Join(o Options, r *admin.JoinRequest, confirm func(question string) bool) (*admin.JoinResponse, error) {
	return handover.JoinStopped(newProcess(o), r, confirm)
}
