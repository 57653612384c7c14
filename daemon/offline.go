// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/raft"
)

// The commands in this file work on the data directory of a cleatd that is stopped.

// Restore creates a new cluster of one member, with the keys, leases, users and
// roles of a snapshot. It checks the whole file before it writes anything. A
// failure or a crash leaves the old member or the new one; a directory that had
// none does not start until the restore is repeated. Errors that the
// administrator can fix wrap ErrConfig.
func Restore(o Options, r restore.Options) (restore.Result, error) {
	return restore.Run(newProcess(o), r)
}

// Recover turns a stopped member into a new cluster of one, after the majority
// of its cluster is permanently lost. Writes that the member has not received
// are lost; one that has not caught up since it joined is refused, and so is one
// whose backup is ahead of its log. Recover can be interrupted and repeated; a
// member that it has begun to change does not start until then.
// Errors that the administrator can fix wrap ErrConfig.
func Recover(o Options, r restore.RecoverOptions) (restore.RecoverResult, error) {
	return restore.RecoverStopped(newProcess(o), r)
}

// ReadLogEnd returns the end of a stopped member's log, by which the member to
// recover is chosen. It leaves the member as it is.
func ReadLogEnd(o Options) (raft.LogEnd, error) {
	return restore.ReadLogEnd(&o.Config, o.Logger)
}

// Join replaces a stopped member, which need not be able to start, by a new member of the
// cluster that has created the token. The old data moves to kept/ after the admission, and
// only if confirm returns true; nil refuses. Errors that the administrator can fix wrap
// ErrConfig.
func Join(o Options, r *admin.JoinRequest, confirm func(question string) bool) (*admin.JoinResponse, error) {
	return process.JoinStopped(newProcess(o), r, confirm)
}
