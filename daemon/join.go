// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/agent"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/join"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/membership"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
)

// switchCluster makes this machine join a cluster. When it returns, the new identity is on
// disk, and the process restarts with it. leave may refuse that, or returns the step of
// the restart.
func switchCluster(p *process.Process, ctx context.Context, r *admin.JoinRequest, leave func() (func() error, error)) (*admin.JoinResponse, error) {
	if err := p.LockOwner(); err != nil {
		return nil, err
	}
	defer p.UnlockOwner()
	token, err := join.ParseToken(r.Token)
	if err != nil {
		return nil, err
	}
	next, err := leave()
	if err != nil {
		return nil, err
	}
	if r.Advertise != "" && settings.CheckAdvertise(r.Advertise) == nil { // after the admission, a typo would stop the member
		if err := p.Listeners.CheckExist(listen.MemberAddresses(p.Config(), cmp.Or(p.Config().Advertise, r.Advertise))); err != nil {
			return nil, status.Errorf(codes.InvalidArgument, "%v; correct --advertise, or behind NAT set listen-client, listen-peer and listen-ca", err)
		}
	}
	m, err := p.Joiner.RequestAdmission(ctx, token, r.Address, r.Advertise)
	if err != nil {
		failIfReplaced(p, "joining a cluster", err)
		return nil, err
	}
	p.RequestRestart(process.Restart{Reason: "joining a cluster", Prepare: next})
	return &admin.JoinResponse{ClusterId: m.ClusterID, MemberId: m.MemberID, Learner: m.Role == pki.RoleLearner}, nil
}

// failIfReplaced stops the member if a join or a login has failed after its last rename.
// The next start finishes it, and would move later writes aside.
func failIfReplaced(p *process.Process, action string, err error) {
	if p.Dir.ChangesOwner() {
		p.Fail(fmt.Errorf("%s: %w", action, err))
	}
}

// handover serves the requests that give the data directory of a running member to another
// member, to an agent, or to a recovered cluster. Each changes the state by a restart.
type handover struct {
	*process.Process
	cluster.View
	members *membership.Service
	pki     *pki.Authority
}

func (m *member) handover() handover { return handover{m.Process, m.view, m.members, m.pki} }

func (h handover) join(ctx context.Context, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	return switchCluster(h.Process, ctx, r, func() (func() error, error) {
		if err := h.checkMayLeaveCluster(ctx, r.Discard); err != nil {
			return nil, cmp.Or(h.checkForeignToken(ctx, r.Token), err)
		}
		return h.replaceMember(h.isUnused(ctx)), nil
	})
}

// becomeAgent makes the machine of this member an agent. When it returns, the identity
// is on disk, and the process restarts with it.
func (h handover) becomeAgent(ctx context.Context, r *admin.LogInAgentRequest) (*admin.LogInAgentResponse, error) {
	if err := h.LockOwner(); err != nil {
		return nil, err
	}
	defer h.UnlockOwner()
	if r.Who != "" || r.Namespace != "" {
		return nil, status.Error(codes.FailedPrecondition, "this machine is no agent yet: log in without --for and --namespace first, for root and the group cleat")
	}
	if err := h.checkMayLeaveCluster(ctx, r.Discard); err != nil {
		return nil, cmp.Or(h.checkForeignToken(ctx, r.Token), err)
	}
	next := h.replaceMember(h.isUnused(ctx))
	if err := agent.Create(ctx, h.Dir.AgentPath(), r.Address, r.Token); err != nil {
		failIfReplaced(h.Process, "becoming an agent", err)
		return nil, join.LoginError(err)
	}
	h.Log.Info("logged in as an agent", "by", r.Address)
	h.RequestRestart(process.Restart{Reason: "becoming an agent", Prepare: next})
	return agentLogin(h.Dir.AgentPath())
}

func agentLogin(dir string) (*admin.LogInAgentResponse, error) {
	users, err := agent.Users(dir)
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	leaf := users[0].Certificate()
	return &admin.LogInAgentResponse{User: leaf.Subject.CommonName, NotAfter: timestamppb.New(leaf.NotAfter)}, nil
}

// checkMayLeaveCluster refuses to leave a working cluster, and to discard data
// unless discard is set.
func (h handover) checkMayLeaveCluster(ctx context.Context, discard bool) error {
	leaderless := h.Node.Status().Leader == 0 // no leader could remove this member
	if h.HasPeers(h.Node) && !(leaderless && discard) {
		next := fmt.Sprintf("remove it there first (cleatctl member remove %s)", hexid.Padded(h.Dir.MemberID()))
		if leaderless {
			next += "; if that cluster is permanently lost, run the command again with --discard"
		}
		return status.Errorf(codes.FailedPrecondition, "this machine is already member %s of cluster %s: %s",
			hexid.Padded(h.Dir.MemberID()), hexid.Padded(h.Dir.ClusterID()), next)
	}
	if discard {
		return nil
	}
	if data := h.existingData(ctx); data != "" {
		return status.Errorf(codes.FailedPrecondition,
			"this would give up this member's data: %s; run the command again with --discard, which moves the data aside", data)
	}
	return nil
}

// checkForeignToken refuses a token that this member's own cluster has created, for which
// the advice to leave the cluster would do harm. It compares no roots, because a recovered
// cluster has the same CA. Without a leader, the token may precede such a recovery.
func (h handover) checkForeignToken(ctx context.Context, text string) error {
	token, err := join.ParseToken(text)
	if err != nil || h.Node.Status().Leader == 0 {
		return nil
	}
	tokens, _ := h.pki.Tokens(ctx) // the caller has another refusal
	at := slices.IndexFunc(tokens, func(t pki.TokenInfo) bool { return t.ID == token.ID() })
	if at < 0 {
		return nil
	}
	next := "run the command on the machine that the token is for"
	if slices.Contains(tokens[at].Joined, h.Dir.MemberID()) {
		next = "it has joined with this token, and cleatctl status shows its state"
	}
	return status.Errorf(codes.FailedPrecondition, "this machine is already member %s of cluster %s, which has created the token: %s",
		hexid.Padded(h.Dir.MemberID()), hexid.Padded(h.Dir.ClusterID()), next)
}

// existingData lists what a newly created member does not have and clients would miss.
// It returns "" if there is nothing.
func (h handover) existingData(ctx context.Context) string {
	var found []string
	if rev := h.Store.Revision(); rev > 1 {
		found = append(found, fmt.Sprintf("keys up to revision %d", rev))
	}
	if n := h.Machine.Leases().Len(); n > 0 {
		found = append(found, fmt.Sprintf("%d leases", n))
	}
	if tokens, err := h.pki.Tokens(ctx); err == nil {
		open := 0
		for _, t := range tokens {
			if t.Left > 0 && t.Revoked.IsZero() && time.Now().Before(t.Expires) {
				open++
			}
		}
		if open > 0 {
			found = append(found, fmt.Sprintf("%d unused tokens", open))
		}
	}
	return strings.Join(found, ", ")
}

// isUnused reports whether this member is alone and has never stored anything, as after
// the start that follows the installation of a package.
func (h handover) isUnused(ctx context.Context) bool {
	if h.HasPeers(h.Node) || h.State.Salvages() || h.Node.AwaitReadIndex(ctx) != nil {
		return false
	}
	if !h.stateIsEmpty() || len(h.Machine.Members()) > 1 || h.Machine.Source() != 0 || h.existingData(ctx) != "" {
		return false
	}
	others, err := h.pki.ListIssued(ctx, func(c pki.IssuedCertificate) bool { return c.Member != h.Dir.MemberID() })
	if err != nil || len(others) > 0 {
		return false
	}
	ca, err := h.pki.CAStatus(ctx, nil)
	return err == nil && ca.Version == 0
}

// stateIsEmpty reads only memory, so it also works after the member has stopped.
func (h handover) stateIsEmpty() bool {
	rules := h.Machine.Rules()
	return h.Store.Revision() == 1 && h.Machine.Leases().Len() == 0 && len(rules.Users())+len(rules.Roles()) == 0
}

// replaceMember returns the step of a restart that gives the directory to a new member or
// an agent. Clients may write until the restart, so it looks at the state again.
func (h handover) replaceMember(unused bool) func() error {
	return func() error {
		h.Dir.SetUnused(unused && h.stateIsEmpty())
		return h.Dir.Reopen(h.Config().RaftLog)
	}
}
