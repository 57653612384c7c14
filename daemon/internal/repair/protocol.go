// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

// Request asks the leader for the next step of a repair.
type Request struct {
	Member uint64 `json:"member"`          // the corrupt one; whoever forwards the request sets it
	Token  string `json:"token,omitempty"` // the ID of the token that it has stored
	Cause  string `json:"cause,omitempty"`
	Nonce  uint64 `json:"nonce,omitempty"` // of the process that asks; see Health
	Limit  int64  `json:"limit,omitempty"` // its setting repairs-per-day

	// The member's removal is refused if its successor would not be admitted, or would undo a lock.
	Time   time.Time `json:"time,omitzero"`
	Locked bool      `json:"locked,omitempty"` // its CA is locked, or it lacks the cluster key

	// Position is where the member's history ends; zero if that is unknown. Unless it is
	// Committed, it is the end of a log, which a later leader may have overwritten.
	Position  raft.LogEnd `json:"position,omitzero"`
	Committed bool        `json:"committed,omitempty"`

	// Release comes from the successor, which has no room for both copies. It asks whether
	// it may delete the data of Member now.
	Release bool `json:"release,omitempty"`
}

// Verdict is the leader's decision. The values are part of the protocol.
type Verdict string

// The verdicts.
const (
	Wait      Verdict = ""          // ask again later
	Invited   Verdict = "invited"   // store the token, and ask again
	Done      Verdict = "done"      // the member is removed, or its data is released
	Exhausted Verdict = "exhausted" // the machine was repaired too often
	Outdated  Verdict = "outdated"  // the member is a clone, or has a history that the cluster lacks
)

// Response is the response to a Request.
type Response struct {
	Verdict Verdict `json:"verdict,omitempty"`
	Token   string  `json:"token,omitempty"`
	Reason  string  `json:"reason,omitempty"` // why the repair does not proceed
	Advice  string  `json:"advice,omitempty"` // the next step
}

// AskOthers is the advice for a repair that depends on other members.
const AskOthers = "run cleatctl status on another member, and fix what it reports: the repair then continues"

// JoinAgain is the advice for a removed member whose token no longer admits it.
const JoinAgain = "run cleatctl invite on a member, and the printed command on this machine with --discard, " +
	"which moves the corrupt data aside"

func waitf(format string, args ...any) Response {
	return Response{Reason: fmt.Sprintf(format, args...), Advice: AskOthers}
}

// Health is what a process says of itself when the leader probes it.
type Health struct {
	Nonce   uint64 `json:"nonce"` // random; it tells a member from its clone
	Corrupt bool   `json:"corrupt,omitempty"`
}

// Probe asks a member for its Health.
type Probe struct {
	// Pass, unless it is zero, asks to scrub all files first. That may take several probes:
	// those with the same value share one pass.
	Pass uint64 `json:"pass,omitempty"`
}

// Server is a process that takes part in repairs.
type Server interface {
	Forward(context.Context, Request) (Response, error) // to the leader
	Probe(context.Context, Probe) (Health, error)
}

// Only members call the service, so it is no part of package admin. Its messages are JSON.
const service = "cleat.repair.v1.Repair"

// Register adds the service to the peer listener.
func Register(r grpc.ServiceRegistrar, s Server) {
	r.RegisterService(&grpc.ServiceDesc{
		ServiceName: service, HandlerType: (*Server)(nil),
		Methods: []grpc.MethodDesc{method("Request", s.Forward), method("Probe", s.Probe)},
	}, s)
}

func method[Q, A any](name string, serve func(context.Context, Q) (A, error)) grpc.MethodDesc {
	return grpc.MethodDesc{MethodName: name, Handler: func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		request := new(wrapperspb.BytesValue)
		if err := decode(request); err != nil {
			return nil, err
		}
		response, err := serveJSON(ctx, request.Value, serve)
		return wrapperspb.Bytes(response), err
	}}
}

func serveJSON[Q, A any](ctx context.Context, raw []byte, serve func(context.Context, Q) (A, error)) ([]byte, error) {
	var request Q
	if err := json.Unmarshal(raw, &request); err != nil {
		return nil, err
	}
	response, err := serve(ctx, request)
	return encode(response), err
}

func encode(v any) []byte {
	raw, _ := json.Marshal(v) // cannot fail: it has only text and numbers
	return raw
}

func invoke[A any](ctx context.Context, peers *peer.Transport, at raft.Member, name string, request any) (response A, err error) {
	raw := new(wrapperspb.BytesValue)
	if err := peers.Invoke(ctx, at.ID, at.Address, "/"+service+"/"+name, wrapperspb.Bytes(encode(request)), raw); err != nil {
		return response, err
	}
	err = json.Unmarshal(raw.Value, &response)
	return response, err
}

// Send sends a request to whichever member is at address.
func Send(ctx context.Context, peers *peer.Transport, address string, r Request) (Response, error) {
	return invoke[Response](ctx, peers, raft.Member{Address: address}, "Request", r)
}

func tokenID(text string) string {
	token, err := pki.ParseToken(text)
	if err != nil {
		return ""
	}
	return token.ID()
}
