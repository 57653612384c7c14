// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"log/slog"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/raft"
)

// JoinServer implements admin.EntryServer: it admits machines to the cluster. It
// is safe for concurrent use.
type JoinServer struct {
	admin.UnimplementedEntryServer

	authority      *pki.Authority
	checkAdmission func(context.Context, *admin.AdmitRequest, pki.TokenInfo) error
	discovery      Discovery
	log            *slog.Logger
}

// NewJoinServer returns a JoinServer. A machine needs a valid token and the
// consent of checkAdmission; only then the use of the token is counted. The
// machine receives the error of checkAdmission unchanged, so it should be a gRPC
// status that says what to do.
func NewJoinServer(a *pki.Authority, checkAdmission func(context.Context, *admin.AdmitRequest, pki.TokenInfo) error, d Discovery, log *slog.Logger) *JoinServer {
	return &JoinServer{authority: a, checkAdmission: checkAdmission, discovery: d, log: log}
}

// Register adds the service to a server for connections with the protocol
// pki.JoinProtocol. No other service may be available there.
func (s *JoinServer) Register(r grpc.ServiceRegistrar) { admin.RegisterEntryServer(r, s) }

// Admit gives a machine with a valid token its identity.
func (s *JoinServer) Admit(ctx context.Context, r *admin.AdmitRequest) (*admin.AdmitResponse, error) {
	t, err := pki.ParseToken(r.Token)
	if err != nil {
		return nil, s.refuse(ctx, err, "")
	}
	request := pki.JoinRequest{Token: t, CSR: r.Csr, Name: r.Name, Hosts: r.Hosts, Time: r.Time.AsTime()}
	info, err := s.authority.CheckJoin(ctx, request)
	if err != nil {
		return nil, s.refuse(ctx, err, t.ID()[:16])
	}
	if err := s.checkAdmission(ctx, r, info); err != nil {
		return nil, s.refuse(ctx, err, t.ID()[:16])
	}
	m, err := s.authority.Admit(ctx, request, newMemberID())
	if err != nil {
		return nil, s.refuse(ctx, err, t.ID()[:16])
	}
	return &admin.AdmitResponse{
		ClusterId: m.ClusterID, MemberId: m.MemberID, Learner: m.Role == pki.RoleLearner,
		ChainPem: m.Chain, ClusterKey: m.ClusterKey, Ca: m.CA,
	}, nil
}

// refuse records the refusal in the audit log and returns the error for the
// machine. token is the beginning of the token's ID, "" if the token is
// unreadable.
func (s *JoinServer) refuse(ctx context.Context, err error, token string) error {
	remote := ""
	if p, known := peer.FromContext(ctx); known {
		remote = p.Addr.String()
	}
	s.authority.AuditDenial(ctx, audit.Denial{
		Message: "machine not admitted", Listener: "join", Reason: pki.ReasonNotAdmitted, Remote: remote, Token: token, Err: err,
	})
	if _, isStatus := status.FromError(err); isStatus {
		return err
	}
	if errors.Is(err, raft.ErrUnknown) || errors.Is(err, pki.ErrClusterKeyPending) {
		return status.Error(codes.Unavailable, err.Error()) // safe to retry: the key identifies the machine
	}
	return statusError(s.log, "Admit", err)
}

func newMemberID() uint64 {
	var b [8]byte
	for {
		_, _ = rand.Read(b[:]) // never fails
		if id := binary.BigEndian.Uint64(b[:]); id != 0 {
			return id
		}
	}
}

// DialMember connects a machine that wants to join to a member's peer listener.
// It verifies that the member belongs to the token's cluster: the error is
// pki.ErrTokenDigest or pki.ErrClock if not, else a network error.
func DialMember(ctx context.Context, address string, j *pki.JoinAttempt) (*tls.Conn, error) {
	return dialTLS(ctx, address, j.DialTLS())
}

// RequestAdmission sends a join request over the connection, and closes it.
// format is the newest data format that this machine can read. The error is a
// gRPC status from the member.
func RequestAdmission(ctx context.Context, conn net.Conn, r pki.JoinRequest, format uint32) (pki.Admission, error) {
	defer conn.Close()
	m, err := callOver(conn, func(c admin.EntryClient) (*admin.AdmitResponse, error) {
		return c.Admit(ctx, &admin.AdmitRequest{
			Token: r.Token.Text(), Csr: r.CSR, Name: r.Name, Hosts: r.Hosts, Time: timestamppb.New(r.Time), Format: format,
		})
	})
	if err != nil {
		return pki.Admission{}, err
	}
	role := pki.RoleMember
	if m.Learner {
		role = pki.RoleLearner
	}
	return pki.Admission{
		ClusterID: m.ClusterId, MemberID: m.MemberId, Role: role,
		Chain: m.ChainPem, ClusterKey: m.ClusterKey, CA: m.Ca,
	}, nil
}

// callOver makes one call over a connection whose TLS handshake is done.
func callOver[T any](conn net.Conn, call func(admin.EntryClient) (T, error)) (response T, err error) {
	conns := make(chan net.Conn, 1)
	conns <- conn
	client, err := grpc.NewClient("passthrough:///"+conn.RemoteAddr().String(),
		grpc.WithTransportCredentials(insecure.NewCredentials()), // the connection is TLS already
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			select {
			case c := <-conns:
				return c, nil
			default:
				return nil, net.ErrClosed
			}
		}))
	if err != nil {
		return response, err
	}
	defer client.Close()
	return call(admin.NewEntryClient(client))
}
