// SPDX-License-Identifier: Apache-2.0

package fence

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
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

// siblingService is how a member asks a machine of another cluster about itself; splitbrain_restored.go
// defines siblings. It has one method, with JSON in both directions, over a connection with
// pki.JoinProtocol. Neither side is authenticated. A caller that knows no member ID of the snapshot
// learns only whether the machine waits for a repair.
const siblingService = "cleat.restore.v1.Sibling"

type siblingRequest struct {
	Origin  []uint64 `json:"origin"`  // the member IDs in the caller's snapshot
	Address string   `json:"address"` // of the caller's peer listener
}

// sibling is the response. It is named after its main use, but every member gives one.
type sibling struct {
	Phase     phase `json:"phase,omitempty"`      // notSibling, unless the two snapshots share a member
	HasCaller bool  `json:"has_caller,omitempty"` // one of its members has the caller's address
	Corrupt   bool  `json:"corrupt,omitempty"`    // it serves nothing, and waits for a repair

	// The caller adds these. They are not sent.
	address string
	cluster uint64 // what the certificate claims
}

func (s sibling) serves() bool { return s.Phase == serving }

// Register adds the service for siblings to the server for machines that are no members.
func (d *Detector) Register(r grpc.ServiceRegistrar) { register(r, d.describe) }

// RegisterCorrupt is Register for a member that waits for its repair. It shows its cluster's
// certificate, and would be taken for a second cluster after a recovery or a restore.
func RegisterCorrupt(r grpc.ServiceRegistrar) {
	register(r, func(siblingRequest) sibling { return sibling{Corrupt: true} })
}

func register(r grpc.ServiceRegistrar, describe func(siblingRequest) sibling) {
	handle := func(_ any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		raw := new(wrapperspb.BytesValue)
		if err := decode(raw); err != nil {
			return nil, err
		}
		var request siblingRequest
		if err := json.Unmarshal(raw.Value, &request); err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		text, err := json.Marshal(describe(request))
		return wrapperspb.Bytes(text), err
	}
	r.RegisterService(&grpc.ServiceDesc{
		ServiceName: siblingService,
		HandlerType: (*any)(nil),
		Methods:     []grpc.MethodDesc{{MethodName: "Describe", Handler: handle}},
	}, describe)
}

// describe returns this member's phase, if the caller is its sibling.
func (d *Detector) describe(r siblingRequest) sibling {
	isSibling := overlap(d.originIDs(), r.Origin)
	switch {
	case !isSibling:
		return sibling{Phase: notSibling}
	case !d.Undecided():
		isCaller := func(m raft.Member) bool { return m.Address == r.Address }
		return sibling{Phase: serving, HasCaller: slices.ContainsFunc(d.Node.Members(), isCaller)}
	case d.waiting.Load():
		return sibling{Phase: waiting}
	}
	return sibling{Phase: claiming}
}

// askSibling calls the machine at an address.
func (d *Detector) askSibling(ctx context.Context, address string) (sibling, error) {
	dialer := &tls.Dialer{Config: pki.DiscoveryDialTLS()}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return sibling{}, err
	}
	defer conn.Close()
	s := sibling{address: address}
	s.cluster, _ = pki.ClaimedMember(conn.(*tls.Conn).ConnectionState())
	calls, err := grpc.NewClient("passthrough:///sibling",
		grpc.WithTransportCredentials(insecure.NewCredentials()), // the connection is TLS already
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return conn, nil }))
	if err != nil {
		return s, err
	}
	defer calls.Close()
	request, err := json.Marshal(siblingRequest{Origin: d.originIDs(), Address: d.config.Listeners.PeerAddress()})
	if err != nil {
		return s, err
	}
	response := new(wrapperspb.BytesValue)
	err = calls.Invoke(ctx, "/"+siblingService+"/Describe", wrapperspb.Bytes(request), response)
	if err != nil {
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
	dialFailed := errors.As(err, &op) && op.Op == "dial"
	return dialFailed && !errors.Is(err, syscall.ECONNREFUSED)
}
