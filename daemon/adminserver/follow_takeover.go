// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/lease"
)

const (
	leasesPerCommand = 10_000

	// An inventory names maxNamedUsers users, each by its first maxNameBytes.
	maxNamedUsers = 5
	maxNameBytes  = 64
)

// TakeOver ends following.
func (f *Follower) TakeOver(ctx context.Context, r *admin.TakeOverRequest) (*admin.FollowState, error) {
	if err := f.beginGrace(ctx, r.GetFenced()); err != nil {
		return nil, err
	}
	command := state.TakeOverCommand()
	if !r.GetFenced() && !r.GetComplete() {
		command = state.ForcedTakeOverCommand(state.FirstRevision(f.Machine.Store().Revision(), time.Now()))
	}
	if err := f.propose(ctx, command); err != nil {
		return nil, err
	}
	return f.State(ctx, nil)
}

// beginGrace records the grace period of the leases, so that the keeper finds it when the
// take-over starts it. Without a fence it records none, which replaces that of a take-over
// that has failed.
func (f *Follower) beginGrace(ctx context.Context, fenced bool) error {
	var grace lease.Grace
	if fenced {
		_, unmarked := f.Machine.Leases().BeginGrace()
		for leases := range slices.Chunk(unmarked, leasesPerCommand) {
			if err := f.propose(ctx, state.ReplayLeasesCommand(leases, nil)); err != nil {
				return err
			}
		}
		grace, _ = f.Machine.Leases().BeginGrace() // again: a replaced lease has a new index
	}
	command, err := f.Machine.BeginGraceCommand(grace)
	if err != nil {
		return explainFollowError(err)
	}
	err = f.propose(ctx, command)
	if status.Code(err) == codes.Aborted {
		return status.Error(codes.Aborted, "another take-over is in flight")
	}
	return err
}

func (f *Follower) inventory() *admin.FollowInventory {
	rules := f.Machine.Rules()
	found := &admin.FollowInventory{AuthEnabled: rules.Enabled, GracePeriod: durationpb.New(lease.GracePeriod)}
	if f.DescribeAccess != nil {
		f.DescribeAccess(found)
	}
	for _, name := range rules.Users() {
		if user, _ := rules.User(name); user.NoPassword || len(user.Hash) == 0 {
			continue
		}
		found.PasswordUsers++
		if found.PasswordUsers <= maxNamedUsers {
			found.FirstPasswordUsers = append(found.FirstPasswordUsers, strings.ToValidUTF8(name[:min(len(name), maxNameBytes)], "?"))
		}
	}
	for _, l := range f.Machine.Leases().All() {
		if found.ShortestTtl == 0 || l.TTL < found.ShortestTtl {
			found.ShortestTtl = l.TTL
		}
	}
	return found
}
