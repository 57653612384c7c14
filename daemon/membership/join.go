// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/adminserver"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/disk"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/pki"
)

// A [Joiner] gets a machine into a cluster: as a member, by a token or by discovery, or
// as an agent.
//
// The machine's old data stays in place until a cluster has admitted it, and the new
// identity is durable before anything is moved. Package datadir does the moving, and
// [Admission] is the side of the cluster.

// Joiner requests a new identity for this machine. Only one of its methods may run at a
// time.
type Joiner struct {
	dir          *datadir.Dir
	reserve      *disk.Reserve
	settings     *settings.Live
	listeners    *listen.Set
	network      network
	newestFormat uint32
	log          *slog.Logger
}

// NewJoiner returns a joiner for a cleatd that reads data up to newestFormat.
func NewJoiner(
	dir *datadir.Dir,
	reserve *disk.Reserve,
	s *settings.Live,
	listeners *listen.Set,
	newestFormat uint32,
	log *slog.Logger,
) *Joiner {
	return &Joiner{
		dir:          dir,
		reserve:      reserve,
		settings:     s,
		listeners:    listeners,
		network:      systemNetwork,
		newestFormat: newestFormat,
		log:          log,
	}
}

// admissionTimeout bounds the retries of a join request that a member can serve
// only later, for example during an election.
const (
	admissionTimeout       = 10 * time.Second
	admissionRetryInterval = 200 * time.Millisecond
)

// ParseToken parses a join token. Its error is a gRPC status.
func ParseToken(text string) (pki.Token, error) {
	token, err := pki.ParseToken(strings.TrimSpace(text))
	if err != nil {
		return token, reason.Status(codes.InvalidArgument, err)
	}
	return token, nil
}

// RequestAdmission asks the member at address for admission to its cluster, and
// stores the new identity durably. Errors are gRPC statuses that say what to do.
func (j *Joiner) RequestAdmission(
	ctx context.Context, token pki.Token, address, advertise string,
) (pki.Admission, error) {
	pkiDir, err := j.dir.BeginJoin()
	if err != nil {
		return pki.Admission{}, err
	}
	attempt, err := pki.Join(pkiDir, token)
	if err != nil {
		return pki.Admission{}, err
	}
	attempt.Credential, err = credential.Path(credential.ClusterKey)
	if err != nil {
		return pki.Admission{}, err
	}
	conn, err := adminserver.DialMember(ctx, address, attempt)
	if errors.Is(err, pki.ErrTokenDigest) {
		return pki.Admission{}, outsiderError{err}
	}
	if errors.Is(err, pki.ErrClock) {
		return pki.Admission{}, reason.Status(codes.FailedPrecondition, err)
	}
	if err != nil {
		return pki.Admission{}, status.Errorf(codes.Unavailable,
			"%v; check that cleatd runs there with advertise set, and that this machine can connect to the port", err)
	}
	if advertise == "" {
		advertise = j.settings.Config().Advertise
	}
	if err := settings.CheckAdvertise(advertise); err != nil {
		return pki.Admission{}, status.Errorf(codes.InvalidArgument, "advertise: %v", err)
	}
	if advertise == "" {
		advertise, _, err = net.SplitHostPort(conn.LocalAddr().String())
		if err != nil {
			return pki.Admission{}, err
		}
	}
	m, err := j.admit(ctx, conn, attempt, j.settings.Config().CertificateHosts(advertise))
	if err != nil {
		return pki.Admission{}, err
	}
	learner := m.Role == pki.RoleLearner
	joined := datadir.JoinRecord{Address: address, Learner: learner}
	raftLog := j.settings.Config().RaftLog
	if err := j.dir.WriteJoinedMember(m.ClusterID, m.MemberID, raftLog, advertise, joined); err != nil {
		return pki.Admission{}, err
	}
	if err := attempt.Accept(m); err != nil {
		return pki.Admission{}, err
	}
	j.log.Info("admitted to the cluster",
		"cluster", hexid.Padded(m.ClusterID), "member", hexid.Padded(m.MemberID), "learner", learner, "by", address)
	return m, nil
}

// admit sends the join request, and repeats it while the cluster has no leader.
// The cluster knows the machine by its key, so a repeated request does not add a
// second member.
func (j *Joiner) admit(
	ctx context.Context, conn *tls.Conn, attempt *pki.JoinAttempt, hosts []string,
) (pki.Admission, error) {
	address := conn.RemoteAddr().String()
	for end := time.Now().Add(admissionTimeout); ; {
		request, err := attempt.Request(j.settings.Config().Name, hosts)
		if err != nil {
			return pki.Admission{}, errors.Join(err, conn.Close())
		}
		m, err := adminserver.RequestAdmission(ctx, conn, request, j.newestFormat)
		if isRefusal(err) {
			if err := attempt.Refused(); err != nil {
				j.log.Warn("cannot delete the key of a refused join", "cause", err)
			}
		}
		if status.Code(err) != codes.Unavailable || time.Now().After(end) {
			return m, err
		}
		j.log.Debug("join request failed; retrying", "by", address, "cause", err)
		if backoff.Sleep(ctx, admissionRetryInterval) != nil {
			return pki.Admission{}, err
		}
		next, dialErr := adminserver.DialMember(ctx, address, attempt)
		if dialErr != nil {
			return pki.Admission{}, err
		}
		conn = next
	}
}

// isRefusal reports whether a join request has certainly had no effect. FailedPrecondition may come
// after the token was used.
func isRefusal(err error) bool {
	refusals := []codes.Code{codes.InvalidArgument, codes.NotFound, codes.PermissionDenied, codes.AlreadyExists}
	return slices.Contains(refusals, status.Code(err))
}
