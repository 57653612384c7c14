// SPDX-License-Identifier: Apache-2.0

package handover

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/agent"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/join"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
)

// Member is a running member as the owner of its data directory. It is safe for concurrent use.
// The refusals of its methods are gRPC statuses.
type Member struct {
	*process.Process
	cluster.View
	Authority *pki.Authority
}

// Join replaces this member by a new one in another cluster; see [SwitchCluster].
func (m Member) Join(ctx context.Context, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	return SwitchCluster(ctx, m.Process, r, func() (func() error, error) { return m.leave(ctx, r) })
}

// BecomeAgent replaces this member by an agent. When it returns nil, the agent's identity is on
// disk, and the process restarts with it.
func (m Member) BecomeAgent(ctx context.Context, r *admin.LogInAgentRequest) (*admin.LogInAgentResponse, error) {
	const action = "becoming an agent"
	if err := m.LockOwner(); err != nil {
		return nil, err
	}
	defer m.UnlockOwner()
	if r.Who != "" || r.Namespace != "" {
		return nil, status.Error(codes.FailedPrecondition,
			"this machine is no agent yet: log in without --for and --namespace first, for root and the group cleat")
	}
	prepare, err := m.leave(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := agent.Create(ctx, m.Dir.AgentPath(), r.Address, r.Token); err != nil {
		failIfReplaced(m.Process, action, err)
		return nil, join.LoginError(err)
	}
	m.Log.Info("logged in as an agent", "by", r.Address)
	m.RequestRestart(process.Restart{Reason: action, Prepare: prepare})
	return describeLogin(m.Dir.AgentPath())
}

func describeLogin(agentDir string) (*admin.LogInAgentResponse, error) {
	users, err := agent.Users(agentDir)
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	leaf := users[0].Certificate()
	return &admin.LogInAgentResponse{User: leaf.Subject.CommonName, NotAfter: timestamppb.New(leaf.NotAfter)}, nil
}

// leaveRequest is the request of a join or a login.
type leaveRequest interface {
	GetToken() string
	GetDiscard() bool // the administrator agrees to give up the member's data
}

// leave is the LeaveFunc of a running member.
func (m Member) leave(ctx context.Context, r leaveRequest) (prepare func() error, err error) {
	if refusal := m.checkMayLeave(ctx, r); refusal != nil {
		if err := m.checkForeignToken(ctx, r.GetToken()); err != nil {
			return nil, err
		}
		return nil, refusal
	}
	caWasUsed := m.Authority.ObserveUse() // before IsUnused reads the ledger, so that no change is missed
	if m.IsUnused(ctx) {
		return func() error { return m.reopenDeletingIfEmpty(caWasUsed) }, nil
	}
	return m.ReopenKeepingData, nil
}

// checkMayLeave refuses in two cases.
//
// A member does not leave a cluster that has other members, because they would keep counting on it
// for their quorum. It must be removed first. Only a leader can do that, so a member that knows no
// leader may leave with --discard, by which the administrator says that the cluster is lost.
//
// A member that is alone has the only copy of its data, which clients would miss. It leaves
// without --discard only if it has none.
func (m Member) checkMayLeave(ctx context.Context, r leaveRequest) error {
	leaderless := m.Node.Status().Leader == 0
	abandonsLostCluster := leaderless && r.GetDiscard()
	if m.HasPeers(m.Node) && !abandonsLostCluster {
		next := fmt.Sprintf("remove it there first (cleatctl member remove %s)", hexid.Padded(m.Dir.MemberID()))
		if leaderless {
			next += "; if that cluster is permanently lost, run the command again with --discard"
		}
		return status.Errorf(codes.FailedPrecondition, "this machine is already member %s of cluster %s: %s",
			hexid.Padded(m.Dir.MemberID()), hexid.Padded(m.Dir.ClusterID()), next)
	}
	if r.GetDiscard() {
		return nil
	}
	if data := m.describeData(ctx); data != "" {
		return status.Errorf(codes.FailedPrecondition,
			"this would give up this member's data: %s; "+
				"run the command again with --discard, which moves the data aside", data)
	}
	return nil
}

// checkForeignToken refuses a token that this member's own cluster has created. Its refusal
// replaces that of checkMayLeave, whose advice would do harm: the command was run twice or on the
// wrong machine, and the administrator would remove a healthy member or discard its data.
//
// It looks for the token in the ledger. The root that the token names would not do, because a
// recovered cluster has the same CA as the old one. A member without a leader does not look,
// because it may be one of those old members, and the token may precede the recovery.
func (m Member) checkForeignToken(ctx context.Context, text string) error {
	token, err := join.ParseToken(text)
	if err != nil || m.Node.Status().Leader == 0 {
		return nil
	}
	tokens, _ := m.Authority.Tokens(ctx) // the caller has another refusal
	at := slices.IndexFunc(tokens, func(t pki.TokenInfo) bool { return t.ID == token.ID() })
	if at < 0 {
		return nil
	}
	next := "run the command on the machine that the token is for"
	if slices.Contains(tokens[at].Joined, m.Dir.MemberID()) {
		next = "it has joined with this token, and cleatctl status shows its state"
	}
	return status.Errorf(codes.FailedPrecondition,
		"this machine is already member %s of cluster %s, which has created the token: %s",
		hexid.Padded(m.Dir.MemberID()), hexid.Padded(m.Dir.ClusterID()), next)
}

// ReopenKeepingData is the step of a restart that finishes a change of owner, if one is pending,
// and moves this member's data to kept/.
func (m Member) ReopenKeepingData() error {
	m.Dir.SetUnused(false)
	return m.Dir.Reopen(m.Config().RaftLog)
}

// reopenDeletingIfEmpty is ReopenKeepingData for a member that was unused in step 2. Its data is
// deleted, or every machine that joins would keep an empty store from its installation.
//
// The member has served clients since step 2, for as long as the admission took. So the state is
// tested again, now that it can no longer change. Otherwise a write that was acknowledged in that
// time would be deleted, and so would the key on which a new certificate depends. The ledger cannot
// be read any more, so any change of the CA's records keeps the data, even this member's own renewal.
func (m Member) reopenDeletingIfEmpty(caWasUsed func() bool) error {
	m.Dir.SetUnused(m.stateIsEmpty() && !caWasUsed())
	return m.Dir.Reopen(m.Config().RaftLog)
}
