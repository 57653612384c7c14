// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/raft"
)

// maxRequestBytes limits a certificate request. One with an RSA key of 8192 bits
// and a hundred names has 10 KiB.
const maxRequestBytes = 64 << 10

// Node is the part of raft.Node that the status needs.
type Node interface{ Status() raft.Status }

// Store is the part of kv.Store that the status needs.
type Store interface {
	Size() (total, inUse int64)
	Revision() int64
	Compacted() int64
}

// Config configures a Server. Only Authority, Node and Store are required.
type Config struct {
	Authority *pki.Authority
	Node      Node
	Store     Store
	Metrics   prometheus.Gatherer
	Logger    *slog.Logger

	ClusterID, MemberID uint64
	Name, Version       string
	DataDir             string

	// These return parts of this member's status, which change while it runs. A nil
	// function leaves its part empty.
	Listeners      func() *admin.Doors // the addresses of the open listeners
	Disk           func() *admin.Space
	Quota          func() int64          // storage quota in bytes; 0: none
	Source         func() uint64         // the cluster that this one follows; 0: none
	Alarms         func() []*admin.Alarm // the raised alarms
	Refused        func() []*admin.RefusedIncarnation
	BackupFailure  func() string // why the last backup failed; "": it did not
	LogEnd         func() (raft.LogEnd, error)
	CompleteStatus func(*admin.StatusResponse) // adds all other parts

	// TrustsOutside reports whether an outside CA is configured.
	TrustsOutside func() bool

	// Members returns all members, and the status of the others with the given metrics.
	Members func(ctx context.Context, metrics []string) []*admin.MemberStatus

	// CAMembers returns the IDs of the members that a CA rotation waits for.
	CAMembers func() []uint64

	// PeerAddress and LoginAddress return the advertised addresses of the peer listener
	// and the CA listener, or "" if the member has no such listener.
	PeerAddress, LoginAddress func() string

	// These carry out the Server's methods of the same names. Their errors are gRPC
	// statuses; Join's may also be others. A nil function makes its method fail with
	// the code Unimplemented.
	Join       func(context.Context, *admin.JoinRequest) (*admin.JoinResponse, error)
	LogInAgent func(context.Context, *admin.LogInAgentRequest) (*admin.LogInAgentResponse, error)
	Recover    func(context.Context, *admin.RecoverRequest) (*admin.RecoverResponse, error)
	Reload     func(context.Context) (*admin.ReloadResponse, error)
	DeleteKept func(name string) error

	AddAgentAccess    func(context.Context, *admin.AgentAccess) (*admin.AddAgentAccessResponse, error)
	RemoveAgentAccess func(who string) error
}

// Server implements admin.AdminServer. It is safe for concurrent use.
type Server struct {
	admin.UnimplementedAdminServer

	config  Config
	log     *slog.Logger
	started time.Time
}

// New returns a Server. The status reports the time of this call as the member's
// start.
func New(c Config) *Server {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return &Server{config: c, log: c.Logger, started: time.Now()}
}

// Register adds the service to a gRPC server, which must be that of the Unix
// socket.
func (s *Server) Register(r grpc.ServiceRegistrar) { admin.RegisterAdminServer(r, s) }

// IssueCertificate signs a certificate for the key of the caller.
func (s *Server) IssueCertificate(ctx context.Context, r *admin.IssueCertificateRequest) (*admin.IssueCertificateResponse, error) {
	chain, err := s.issue(ctx, r)
	if err != nil {
		s.config.Authority.AuditDenial(ctx, audit.Denial{Message: "certificate not issued", Listener: "socket", Reason: pki.ReasonNotGiven, Err: err})
		return nil, statusError(s.log, "IssueCertificate", err)
	}
	return &admin.IssueCertificateResponse{
		ChainPem:  pki.EncodePEM(chain...),
		BundlePem: s.config.Authority.Bundle(),
		NotAfter:  timestamppb.New(chain[0].NotAfter),
		Serial:    chain[0].SerialNumber.String(),
	}, nil
}

func (s *Server) issue(ctx context.Context, r *admin.IssueCertificateRequest) ([]*x509.Certificate, error) {
	profile, err := pki.ParseProfile(r.Profile)
	if err != nil {
		return nil, err
	}
	if len(r.Csr) > maxRequestBytes {
		return nil, fmt.Errorf("%w: %d bytes exceed the limit of %d", pki.ErrCertificateRequest, len(r.Csr), maxRequestBytes)
	}
	csr, err := x509.ParseCertificateRequest(r.Csr)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", pki.ErrCertificateRequest, err)
	}
	if r.TtlSeconds > math.MaxInt64/int64(time.Second) || r.TtlSeconds < 0 {
		return nil, fmt.Errorf("%w: %d seconds", pki.ErrTTL, r.TtlSeconds)
	}
	issue := s.config.Authority.Issue
	if r.Scheduled {
		issue = s.config.Authority.IssueScheduled
	}
	return issue(ctx, csr, profile, time.Duration(r.TtlSeconds)*time.Second)
}

// Init changes nothing, because this machine has a cluster.
func (s *Server) Init(context.Context, *admin.InitRequest) (*admin.InitResponse, error) {
	return new(admin.InitResponse), nil
}

// Join makes this member join another cluster.
func (s *Server) Join(ctx context.Context, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	if s.config.Join == nil {
		return nil, status.Error(codes.Unimplemented, "this member cannot join a cluster")
	}
	response, err := s.config.Join(ctx, r)
	if _, isStatus := status.FromError(err); isStatus {
		return response, err
	}
	return nil, statusError(s.log, "Join", err)
}

// LogInAgent makes this member's machine an agent.
func (s *Server) LogInAgent(ctx context.Context, r *admin.LogInAgentRequest) (*admin.LogInAgentResponse, error) {
	if s.config.LogInAgent == nil {
		return nil, status.Error(codes.Unimplemented, "this machine cannot become an agent")
	}
	return s.config.LogInAgent(ctx, r)
}

const notAnAgent = "this machine has a member and is no agent; cleatctl login --agent makes it one"

// AddAgentAccess adds a rule to this member.
func (s *Server) AddAgentAccess(
	ctx context.Context, r *admin.AddAgentAccessRequest,
) (*admin.AddAgentAccessResponse, error) {
	if s.config.AddAgentAccess == nil {
		return nil, status.Error(codes.Unimplemented, "this member has no rules")
	}
	return s.config.AddAgentAccess(ctx, r.Rule)
}

// RemoveAgentAccess removes a rule from this member.
func (s *Server) RemoveAgentAccess(
	_ context.Context, r *admin.RemoveAgentAccessRequest,
) (*admin.RemoveAgentAccessResponse, error) {
	if s.config.RemoveAgentAccess == nil {
		return nil, status.Error(codes.Unimplemented, "this member has no rules")
	}
	return new(admin.RemoveAgentAccessResponse), s.config.RemoveAgentAccess(r.Who)
}

// LogOutAgent fails, because only agents can log out.
func (s *Server) LogOutAgent(context.Context, *admin.LogOutAgentRequest) (*admin.LogOutAgentResponse, error) {
	return nil, status.Error(codes.FailedPrecondition, notAnAgent)
}

// Recover turns this member into a new cluster.
func (s *Server) Recover(ctx context.Context, r *admin.RecoverRequest) (*admin.RecoverResponse, error) {
	if s.config.Recover == nil {
		return nil, status.Error(codes.Unimplemented, "this member cannot be recovered while it runs")
	}
	return s.config.Recover(ctx, r)
}

// Reload makes this member reload its settings and its certificate.
func (s *Server) Reload(ctx context.Context, _ *admin.ReloadRequest) (*admin.ReloadResponse, error) {
	if s.config.Reload == nil {
		return nil, status.Error(codes.Unimplemented, "this member cannot reload its settings")
	}
	return s.config.Reload(ctx)
}

// DeleteKept deletes the data of a former member.
func (s *Server) DeleteKept(_ context.Context, r *admin.DeleteKeptRequest) (*admin.DeleteKeptResponse, error) {
	if s.config.DeleteKept == nil {
		return nil, status.Error(codes.Unimplemented, "this member keeps no data")
	}
	return new(admin.DeleteKeptResponse), s.config.DeleteKept(r.Name)
}

// optional returns the result of a function of Config, or the zero value if it is nil.
func optional[T any](f func() T) (value T) {
	if f != nil {
		value = f()
	}
	return value
}
