// SPDX-License-Identifier: Apache-2.0

package process

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/agent"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/pki"
)

// A handover gives a data directory that is in use to a new owner. The owner of a directory
// is the member or the agent whose identity is in it.
//
// A cleatd that runs takes these steps for cleatctl join and cleatctl login --agent:
//
//  1. Reserve the change of owner, with [Process.LockOwner].
//  2. Decide whether the present owner may leave. [Leaver] does that for a running member.
//  3. Get the new identity from the cluster, and store it durably beside the old one.
//  4. Restart. Once the old owner has stopped, a member's data moves to kept/, and an agent's
//     certificates are deleted.
//
// Until step 3 is complete, a failure or a crash leaves the old owner as it was. From then on the
// directory belongs to the new one, and the next start finishes the change if step 4 does not.
// For a cleatd that is stopped, [Replacement] locks the directory, and a person takes step 2.
//
// The invariant: a handover deletes no data of a member.
//
// Package membership talks to the cluster, and package datadir moves the files.

// LeaveFunc is step 2 for the present owner. Its error is the refusal.
type LeaveFunc func() error

// MayLeave is the LeaveFunc of an owner that has nothing to lose.
func MayLeave() error { return nil }

// SwitchCluster makes this machine a member of the cluster that has created the request's token.
// When it returns nil, the new identity is on disk, and the process restarts with it.
func SwitchCluster(
	ctx context.Context, p *Process, r *admin.JoinRequest, leave LeaveFunc,
) (*admin.JoinResponse, error) {
	const action = "joining a cluster"
	if err := p.LockOwner(); err != nil {
		return nil, err
	}
	defer p.UnlockOwner()
	token, err := membership.ParseToken(r.Token)
	if err != nil {
		return nil, err
	}
	if err := leave(); err != nil {
		return nil, err
	}
	if err := checkCanListen(p, r.Advertise); err != nil {
		return nil, err
	}
	admitted, err := p.Joiner.RequestAdmission(ctx, token, r.Address, r.Advertise)
	if err != nil {
		failIfReplaced(p, action, err)
		return nil, err
	}
	p.RequestRestart(Restart{Reason: action, Prepare: p.ReopenDataDir})
	return &admin.JoinResponse{
		ClusterId: admitted.ClusterID,
		MemberId:  admitted.MemberID,
		Learner:   admitted.Role == pki.RoleLearner,
	}, nil
}

// BecomeAgent makes this machine an agent of the cluster that has created the request's token. When
// it returns nil, the agent's identity is on disk, and the process restarts with it.
func BecomeAgent(
	ctx context.Context, p *Process, r *admin.LogInAgentRequest, leave LeaveFunc,
) (*admin.LogInAgentResponse, error) {
	const action = "becoming an agent"
	if err := p.LockOwner(); err != nil {
		return nil, err
	}
	defer p.UnlockOwner()
	if r.Who != "" || r.Namespace != "" {
		return nil, status.Error(codes.FailedPrecondition,
			"this machine is no agent yet: log in without --for and --namespace first, for root and the group cleat")
	}
	if err := leave(); err != nil {
		return nil, err
	}
	if err := agent.Create(ctx, p.Dir.AgentPath(), r.Address, r.Token); err != nil {
		failIfReplaced(p, action, err)
		return nil, membership.LoginError(err)
	}
	p.Log.Info("logged in as an agent", "by", r.Address)
	p.RequestRestart(Restart{Reason: action, Prepare: p.ReopenDataDir})
	return describeLogin(p.Dir.AgentPath())
}

func describeLogin(agentDir string) (*admin.LogInAgentResponse, error) {
	users, err := agent.Users(agentDir)
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	leaf := users[0].Certificate()
	return &admin.LogInAgentResponse{User: leaf.Subject.CommonName, NotAfter: timestamppb.New(leaf.NotAfter)}, nil
}

// checkCanListen refuses a host to advertise at which this machine cannot listen. After the
// admission, such a typo would have replaced a working owner by a member that cannot start.
func checkCanListen(p *Process, advertise string) error {
	if advertise == "" {
		return nil
	}
	if err := settings.CheckAdvertise(advertise); err != nil {
		return nil // RequestAdmission refuses a malformed host
	}
	addresses := listen.MemberAddresses(p.Config(), cmp.Or(p.Config().Advertise, advertise))
	if err := p.Listeners.CheckExist(addresses); err != nil {
		return status.Errorf(codes.InvalidArgument,
			"%v; correct --advertise, or behind NAT set listen-client, listen-peer and listen-ca", err)
	}
	return nil
}

// failIfReplaced stops the process if step 3 has failed after its last rename, as when the sync of
// the directory fails. The next start then finishes the change of owner. If the old member kept
// running until then, that start would move the writes aside that it has acknowledged meanwhile.
func failIfReplaced(p *Process, action string, err error) {
	if p.Dir.ChangesOwner() {
		p.Fail(fmt.Errorf("%s: %w", action, err))
	}
}
