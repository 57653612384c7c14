// SPDX-License-Identifier: Apache-2.0

package splitbrain

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"maps"
	"net"
	"slices"
	"syscall"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

// Siblings call one method, with JSON in both directions, over a connection with
// pki.JoinProtocol. A caller that knows no member ID of the snapshot learns only whether
// the machine waits for a repair, and whether it is established.
const siblingService = "cleat.restore.v1.Sibling"

type siblingRequest struct {
	Origin  []uint64 `json:"origin"`  // the member IDs in the caller's snapshot
	Address string   `json:"address"` // of the caller's peer listener
}

// sibling is the response, with what the connection shows.
type sibling struct {
	Phase       phase `json:"phase,omitempty"`       // empty: it is no sibling
	HasCaller   bool  `json:"has_caller,omitempty"`  // one of its members has the caller's address
	Corrupt     bool  `json:"corrupt,omitempty"`     // it serves nothing, and waits for a repair
	Established bool  `json:"established,omitempty"` // see EstablishedInJoin

	address string
	cluster uint64
}

func (s sibling) serves() bool { return s.Phase == serving }

// Register adds the service for siblings to the server for machines that are no members.
func (d *Detector) Register(r grpc.ServiceRegistrar, established func(context.Context) bool) {
	register(r, func(ctx context.Context, request siblingRequest) sibling {
		s := d.describe(request)
		s.Established = established(ctx)
		return s
	})
}

// RegisterCorrupt is Register for a member that waits for its repair. It shows its cluster's
// certificate, and would be taken for a second cluster after a recovery or a restore.
func RegisterCorrupt(r grpc.ServiceRegistrar) {
	register(r, func(context.Context, siblingRequest) sibling { return sibling{Corrupt: true, Established: true} })
}

func register(r grpc.ServiceRegistrar, describe func(context.Context, siblingRequest) sibling) {
	handle := func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		raw, request := new(wrapperspb.BytesValue), siblingRequest{}
		if err := decode(raw); err != nil {
			return nil, err
		}
		if err := json.Unmarshal(raw.Value, &request); err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		text, err := json.Marshal(describe(ctx, request))
		return wrapperspb.Bytes(text), err
	}
	r.RegisterService(&grpc.ServiceDesc{
		ServiceName: siblingService, HandlerType: (*any)(nil), Methods: []grpc.MethodDesc{{MethodName: "Describe", Handler: handle}},
	}, describe)
}

func (d *Detector) describe(r siblingRequest) sibling {
	switch {
	case !overlap(slices.Collect(maps.Keys(d.origin())), r.Origin):
		return sibling{}
	case !d.Undecided():
		return sibling{Phase: serving, HasCaller: slices.ContainsFunc(d.Node.Members(), func(m raft.Member) bool { return m.Address == r.Address })}
	case d.defers.Load():
		return sibling{Phase: waiting}
	}
	return sibling{Phase: claiming}
}

// askSibling calls the machine at an address. A version without the service is no sibling.
func (d *Detector) askSibling(ctx context.Context, address string) (sibling, error) {
	conn, err := (&tls.Dialer{Config: pki.DiscoveryDialTLS()}).DialContext(ctx, "tcp", address)
	if err != nil {
		return sibling{}, err
	}
	defer conn.Close()
	s := sibling{address: address}
	s.cluster, _ = pki.ClaimedMember(conn.(*tls.Conn).ConnectionState())
	calls, err := grpc.NewClient("passthrough:///sibling", grpc.WithTransportCredentials(insecure.NewCredentials()), // the connection is TLS already
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return conn, nil }))
	if err != nil {
		return s, err
	}
	defer calls.Close()
	request, err := json.Marshal(siblingRequest{slices.Collect(maps.Keys(d.origin())), d.config.Listeners.PeerAddress()})
	if err != nil {
		return s, err
	}
	response := new(wrapperspb.BytesValue)
	switch err := calls.Invoke(ctx, "/"+siblingService+"/Describe", wrapperspb.Bytes(request), response); {
	case status.Code(err) == codes.Unimplemented:
		return s, nil
	case err != nil:
		return s, err
	}
	err = json.Unmarshal(response.Value, &s)
	return s, err
}

// isCorrupt reports whether the machine at an address waits for a repair.
func (d *Detector) isCorrupt(ctx context.Context, address string) bool {
	s, _ := d.askSibling(ctx, address) // one that does not say so may serve clients
	return s.Corrupt
}

// unreachable reports whether a dial has failed without showing that nothing listens there.
func unreachable(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial" && !errors.Is(err, syscall.ECONNREFUSED)
}
