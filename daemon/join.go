// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
)

// admissionTimeout bounds the retries of a join request that a member can answer
// only later, for example during an election.
const (
	admissionTimeout       = 10 * time.Second
	admissionRetryInterval = 200 * time.Millisecond
)

// join makes this member join another cluster. When it returns, the new identity
// is on disk, and the member restarts with it.
func (d *Daemon) join(ctx context.Context, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	if !d.joinLock.TryLock() {
		return nil, errJoining
	}
	defer d.joinLock.Unlock()
	token, err := parseToken(r.Token)
	if err != nil {
		return nil, err
	}
	if d.dir.ChangesOwner() {
		return nil, errJoining
	}
	next := d.leaveAgent
	if d.agent == nil {
		if err := d.checkMayLeaveCluster(ctx, r.Discard); err != nil {
			return nil, err
		}
		next = d.replaceMember(d.isUnused(ctx))
	}
	m, err := d.requestAdmission(ctx, token, r.Address, r.Advertise)
	if err != nil {
		d.failIfReplaced("joining a cluster", err)
		return nil, err
	}
	d.requestRestart(restart{"joining a cluster", next})
	return &admin.JoinResponse{ClusterId: m.ClusterID, MemberId: m.MemberID, Learner: m.Role == pki.RoleLearner}, nil
}

// failIfReplaced stops the member if a join or a login has failed after its last rename.
// The next start finishes it, and would move later writes aside.
func (d *Daemon) failIfReplaced(action string, err error) {
	if d.dir.ChangesOwner() {
		d.fail(fmt.Errorf("%s: %w", action, err))
	}
}

// checkMayLeaveCluster refuses to leave a working cluster, and to discard data
// unless discard is set.
func (d *Daemon) checkMayLeaveCluster(ctx context.Context, discard bool) error {
	leaderless := d.node.Status().Leader == 0 // no leader could remove this member
	if d.hasPeers() && !(leaderless && discard) {
		next := fmt.Sprintf("remove it there first (cleatctl member remove %s)", hexid.Padded(d.dir.MemberID()))
		if leaderless {
			next += "; if that cluster is permanently lost, run the command again with --discard"
		}
		return status.Errorf(codes.FailedPrecondition, "this machine is already member %s of cluster %s: %s",
			hexid.Padded(d.dir.MemberID()), hexid.Padded(d.dir.ClusterID()), next)
	}
	if discard {
		return nil
	}
	if data := d.existingData(ctx); data != "" {
		return status.Errorf(codes.FailedPrecondition,
			"this would give up this member's data: %s; run the command again with --discard, which moves the data aside", data)
	}
	return nil
}

func parseToken(text string) (pki.Token, error) {
	token, err := pki.ParseToken(strings.TrimSpace(text))
	if err != nil {
		return token, status.Error(codes.InvalidArgument, err.Error())
	}
	return token, nil
}

// requestAdmission asks the member at address for admission to its cluster, and
// stores the new identity durably. Errors are gRPC statuses that say what to do.
func (d *Daemon) requestAdmission(ctx context.Context, token pki.Token, address, advertise string) (pki.Admission, error) {
	pkiDir, err := d.dir.BeginJoin()
	if err != nil {
		return pki.Admission{}, err
	}
	j, err := pki.Join(pkiDir, token)
	if err != nil {
		return pki.Admission{}, err
	}
	if j.Credential, err = credential.Path(credential.ClusterKey); err != nil {
		return pki.Admission{}, err
	}
	conn, err := adminserver.DialMember(ctx, address, j)
	if errors.Is(err, pki.ErrTokenDigest) {
		return pki.Admission{}, outsiderError{err}
	}
	if errors.Is(err, pki.ErrClock) {
		return pki.Admission{}, status.Error(codes.FailedPrecondition, err.Error())
	}
	if err != nil {
		return pki.Admission{}, status.Errorf(codes.Unavailable,
			"%v; check that cleatd runs there with advertise set, and that this machine can connect to the port", err)
	}
	if advertise == "" {
		advertise = d.config().Advertise
	}
	if err := settings.CheckAdvertise(advertise); err != nil {
		return pki.Admission{}, status.Errorf(codes.InvalidArgument, "advertise: %v", err)
	}
	if advertise == "" {
		if advertise, _, err = net.SplitHostPort(conn.LocalAddr().String()); err != nil {
			return pki.Admission{}, err
		}
	}
	m, err := d.admit(ctx, conn, j, d.config().CertificateHosts(advertise))
	if err != nil {
		return pki.Admission{}, err
	}
	learner := m.Role == pki.RoleLearner
	joined := datadir.JoinRecord{Address: address, Learner: learner}
	if err := d.dir.WriteJoinedMember(m.ClusterID, m.MemberID, d.config().RaftLog, advertise, joined); err != nil {
		return pki.Admission{}, err
	}
	if err := j.Accept(m); err != nil {
		return pki.Admission{}, err
	}
	d.log.Info("admitted to the cluster", "cluster", hexid.Padded(m.ClusterID), "member", hexid.Padded(m.MemberID), "learner", learner, "by", address)
	return m, nil
}

// admit sends the join request, and repeats it while the cluster has no leader.
// The cluster knows the machine by its key, so a repeated request does not add a
// second member.
func (d *Daemon) admit(ctx context.Context, conn *tls.Conn, j *pki.JoinAttempt, hosts []string) (pki.Admission, error) {
	address := conn.RemoteAddr().String()
	for end := time.Now().Add(admissionTimeout); ; {
		request, err := j.Request(d.config().Name, hosts)
		if err != nil {
			return pki.Admission{}, errors.Join(err, conn.Close())
		}
		m, err := adminserver.RequestAdmission(ctx, conn, request, d.newestFormat)
		if status.Code(err) != codes.Unavailable || time.Now().After(end) {
			return m, err
		}
		d.log.Debug("join request failed; retrying", "by", address, "cause", err)
		select {
		case <-ctx.Done():
			return pki.Admission{}, err
		case <-time.After(admissionRetryInterval):
		}
		next, dialErr := adminserver.DialMember(ctx, address, j)
		if dialErr != nil {
			return pki.Admission{}, err
		}
		conn = next
	}
}

// requestMembership has the cluster add this member after its admission. For a
// member of long standing it does nothing.
func (d *Daemon) requestMembership(ctx context.Context) error {
	j := d.dir.Joined()
	if j == nil || d.peers == nil {
		return nil
	}
	pause := 50 * time.Millisecond
	for failures := 0; !d.inMemberList(); {
		others, _ := credential.JoinAddresses(d.config()) // the member that admitted this one may be gone
		others = slices.DeleteFunc(slices.Concat([]string{j.Address}, others), func(a string) bool { return a == d.listeners.PeerAddress() && a != j.Address })
		address := others[failures%len(others)]
		attempt, cancel := context.WithTimeout(ctx, 10*time.Second)
		err := d.peers.Invoke(attempt, 0, address, admin.Peer_Arrive_FullMethodName, &admin.ArriveRequest{
			Name: d.config().Name, PeerUrls: d.listeners.PeerURLs(), ClientUrls: d.listeners.ClientURLs(), Format: d.newestFormat, Learner: j.Learner,
		}, new(admin.ArriveResponse))
		cancel()
		switch status.Code(err) {
		case codes.OK:
		case codes.PermissionDenied, codes.InvalidArgument, codes.AlreadyExists, codes.OutOfRange, codes.ResourceExhausted:
			return fmt.Errorf("%w: the cluster refuses this member: %s", ErrConfig, status.Convert(err).Message())
		default:
			if failures++; ctx.Err() == nil {
				d.log.Warn("the cluster has not added this member yet; retrying", "by", address, "cause", err)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
		pause = min(2*pause, 2*time.Second)
	}
	return nil
}

// inMemberList reports whether raft's configuration contains this member.
func (d *Daemon) inMemberList() bool {
	_, listed := cluster.FindMember(d.node.Members(), d.dir.MemberID())
	return listed
}
