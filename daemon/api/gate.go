// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/raft"
)

// A member serves data only from a store that it can vouch for. It may have two kinds of
// doubt:
//
//   - The store is behind: the member replays its log after a crash, or has joined and is
//     catching up. A read index removes that doubt, so requests wait for one. Those that
//     need none otherwise call awaitReplay.
//   - The store is that of a second site, and is not loaded or only partly. Waiting for consensus
//     does not help, so the data is withheld: the dispatcher refuses the call at once.
//
// Status requests are served in both cases, because they tell the operator the reason.
//
// A cluster whose data format is older than state.MinFormat refuses only writes. It serves
// reads and snapshots, so that the data can be saved even if the migration cannot finish.

// These errors are Unavailable, so that clients try another member.
var (
	errReplaying = reason.Error(codes.Unavailable, reason.NotServing,
		"cleat: this member has not replayed its log since a crash, so its data may be older than what it has served; "+
			"it needs a quorum: use another member, or start those that are down")
	errCatchingUp = reason.Error(codes.Unavailable, reason.NotServing,
		"cleat: this member has joined and has not caught up yet, so it lacks the cluster's data: "+
			"use another member, or try again later")
	errAwaitsSource = reason.Error(codes.Unavailable, reason.NotServing,
		"cleat: this cluster is a second site, and serves no clients until cleatctl follow has loaded it")
	errLoading = reason.Error(codes.Unavailable, reason.NotServing,
		"cleat: this cluster follows another one, and its load from there is not complete: "+
			"use the other cluster, or try again later")
	errOldFormat = reason.Error(codes.Unavailable, reason.NotServing,
		"cleat: this cluster accepts no writes until its old data format is upgraded, which needs all members: "+
			"upgrade and start those that cleatctl status names, or remove them")
)

// exposure says to whom a method is served while the data is withheld.
type exposure int

const (
	toNobody exposure = iota
	toLocalAdmin
	toEverybody
)

// exposureOf returns the exposure of a method. Clients must not get the list of members,
// because they would replace their endpoints with it.
func exposureOf(method string) exposure {
	switch method {
	case "Status":
		return toEverybody
	case "MemberList", "Alarm":
		return toLocalAdmin
	}
	return toNobody
}

// withheld returns why the data is withheld, or nil. The local administrator may read a
// second site during a load, because cleatctl follow does.
func (r *replica) withheld(localAdmin bool) error {
	switch {
	case !r.machine.Loading():
		return nil
	case r.machine.AwaitsSource():
		return errAwaitsSource
	case localAdmin:
		return nil
	}
	return errLoading
}

// checkWithheld returns why the data is withheld, unless the method is exposed to the caller.
func (c *caller) checkWithheld(e exposure) error {
	if err := c.authorizer.checkLocal(c.Peer); err != nil {
		return err
	}
	localAdmin := c.Peer.Identity.Root
	if e == toEverybody || e == toLocalAdmin && localAdmin {
		return nil
	}
	return c.authorizer.withheld(localAdmin)
}

// checkMigrated returns errOldFormat unless the cluster's format allows the commands that
// this package builds.
func (r *replica) checkMigrated(ctx context.Context, start time.Time) error {
	if r.machine.Migrated() {
		return nil
	}
	// A member that replays its log or has just joined may only be behind.
	if err := r.sync(ctx, start); err != nil {
		return err
	}
	if !r.machine.Migrated() {
		return errOldFormat
	}
	return nil
}

// replayTimeout is how long a request waits for the replay. It is short, because
// the client may know a member that can respond.
const replayTimeout = time.Second

// awaitReadable returns nil once a read may use the local state.
func (r *replica) awaitReadable(ctx context.Context, start time.Time, serializable bool) error {
	if serializable {
		return r.awaitReplay(ctx)
	}
	return r.syncData(ctx, start)
}

// awaitReplay returns nil once the local state includes everything that this
// member served before it was started, and its own admission. Requests that read
// the state without a read index call it first.
func (r *replica) awaitReplay(ctx context.Context) error {
	if !r.replaying() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, replayTimeout)
	defer cancel()
	if r.node.AwaitReadIndex(ctx) == nil {
		return nil
	}
	return replayError(r.node.Status())
}

// replayError returns why a member in that status serves no data, or nil.
func replayError(s raft.Status) error {
	switch {
	case s.CatchingUp:
		return errCatchingUp
	case s.Replaying:
		return errReplaying
	}
	return nil
}

// replaying is the node's Status.Replaying, and cheap once that has finished.
func (r *replica) replaying() bool {
	if r.replayed.Load() {
		return false
	}
	if r.node.Status().Replaying {
		return true
	}
	r.replayed.Store(true)
	return false
}
