// SPDX-License-Identifier: Apache-2.0

package process

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The refusals of LockOwner. They are gRPC statuses.
var (
	ErrJoining    = status.Error(codes.Aborted, "this machine is already joining a cluster or logging in")
	ErrRestarting = status.Error(codes.Aborted, "cleatd is already restarting")
	ErrTrial      = status.Error(codes.FailedPrecondition,
		"this member is a trial under the name etcd, and serves in plaintext: start it as cleatd first")
)

// Restart is a pending restart. The zero value is a stop.
type Restart struct {
	Reason  string       // for logs and systemd
	Prepare func() error // changes the data directory while no role runs
}

// NoChange is the Prepare of a restart that leaves the data directory as it is.
func NoChange() error { return nil }

// Rejoin returns the restart of a member that has noted its exchange.
func Rejoin() Restart { return Restart{Reason: "joining again after an exchange", Prepare: NoChange} }

// RequestRestart asks for a restart, and does not wait for it. It returns false, and drops the
// request, if another restart is pending.
func (p *Process) RequestRestart(next Restart) (queued bool) {
	p.restarting.Store(true)
	select {
	case p.Restarts <- next:
		return true
	default:
		return false
	}
}

// IsRestarting is true from the request of a restart until the role has stopped. That includes
// the time in which the role drains its requests, when Restarts is empty again.
func (p *Process) IsRestarting() bool { return p.restarting.Load() }

// NoteRoleStopped is called in a restart, once the old role can request nothing any more.
func (p *Process) NoteRoleStopped() { p.restarting.Store(len(p.Restarts) > 0) }

// LockOwner reserves the right to change the owner of the data directory: by a join, a login, a
// logout or a recovery. After a nil error the caller requests its restart, if any, and then calls
// UnlockOwner. LockOwner does not wait.
//
// It refuses while another change is in flight, which lasts until the restart for that change has
// stopped the role. Two changes that overlap lose data in one of two ways:
//
//   - The later restart is dropped, because only one can be pending. If it was that of a join, the
//     new identity is already on disk. The old member keeps acknowledging writes, and its next
//     start finishes the join and moves those writes aside.
//   - The later restart runs after the first one, and so applies to the next owner. A recovery
//     would then split the member that has just joined from its new cluster.
//
// A trial always refuses, because it would serve the next owner's data in plaintext.
func (p *Process) LockOwner() error {
	if p.IsTrial() {
		return ErrTrial
	}
	locked := p.ownerLock.TryLock()
	if !locked {
		return ErrJoining
	}
	if p.Dir.ChangesOwner() {
		p.ownerLock.Unlock()
		return ErrJoining
	}
	if p.IsRestarting() {
		p.ownerLock.Unlock()
		return ErrRestarting
	}
	return nil
}

// UnlockOwner reverses a successful LockOwner.
func (p *Process) UnlockOwner() { p.ownerLock.Unlock() }
