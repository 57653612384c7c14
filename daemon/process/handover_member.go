// SPDX-License-Identifier: Apache-2.0

package process

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
)

// Leaver is a running member as the owner of its data directory. It is safe for concurrent use.
// The refusals of its methods are gRPC statuses.
type Leaver struct {
	*Process
	cluster.View
	Authority *pki.Authority
}

// Join replaces this member by a new one in another cluster; see [SwitchCluster].
func (m Leaver) Join(ctx context.Context, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	return SwitchCluster(ctx, m.Process, r, func() error { return m.leave(ctx, r) })
}

// BecomeAgent replaces this member by an agent; see [BecomeAgent].
func (m Leaver) BecomeAgent(ctx context.Context, r *admin.LogInAgentRequest) (*admin.LogInAgentResponse, error) {
	if r.Who != "" {
		return nil, status.Errorf(codes.FailedPrecondition, "this machine has a member, which needs no login: "+
			"run cleatctl agent add --for %s USER, with the name of the cluster's user", r.Who)
	}
	return BecomeAgent(ctx, m.Process, r, func() error { return m.leave(ctx, r) })
}

// leaveRequest is the request of a join or a login.
type leaveRequest interface {
	GetToken() string
	GetDiscard() bool // the administrator agrees to give up the member's data
}

// leave is the LeaveFunc of a running member.
func (m Leaver) leave(ctx context.Context, r leaveRequest) error {
	refusal := m.checkMayLeave(ctx, r)
	if refusal == nil {
		return nil
	}
	return cmp.Or(m.checkForeignToken(ctx, r.GetToken()), refusal)
}

// checkMayLeave refuses in two cases.
//
// A member does not leave a cluster that has other members, because they would keep counting on it
// for their quorum. It must be removed first. Only a leader can do that, so a member that knows no
// leader may leave with --discard, by which the administrator says that the cluster is lost.
//
// A member that is alone has the only copy of its data, which clients would miss. It leaves
// without --discard only if it has none.
func (m Leaver) checkMayLeave(ctx context.Context, r leaveRequest) error {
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
func (m Leaver) checkForeignToken(ctx context.Context, text string) error {
	token, err := membership.ParseToken(text)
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

// emptyRevision is the revision of a store to which no key was ever written.
const emptyRevision = 1

// describeData lists what a newly created member does not have and clients would miss. It returns
// "" if there is nothing.
func (m Leaver) describeData(ctx context.Context) string {
	var found []string
	if revision := m.Store.Revision(); revision > emptyRevision {
		found = append(found, fmt.Sprintf("keys up to revision %d", revision))
	}
	if n := m.Machine.Leases().Len(); n > 0 {
		found = append(found, fmt.Sprintf("%d leases", n))
	}
	if n := m.countValidTokens(ctx); n > 0 {
		found = append(found, fmt.Sprintf("%d unused tokens", n))
	}
	return strings.Join(found, ", ")
}

// countValidTokens returns zero if the ledger cannot be read.
func (m Leaver) countValidTokens(ctx context.Context) (n int) {
	tokens, err := m.Authority.Tokens(ctx)
	if err != nil {
		return 0
	}
	for _, t := range tokens {
		isValid := t.Left > 0 && t.Revoked.IsZero() && time.Now().Before(t.Expires)
		if isValid {
			n++
		}
	}
	return n
}
