// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
)

const (
	// callBytes is the memory of a gRPC stream and its goroutine, with a small request and response.
	callBytes = 12 << 10
	// requestCopies is the number of copies of a request in memory: decoded, and as a
	// command.
	requestCopies = 2
	// RequestWindow is how much of all requests of a connection may be in flight: one request of the
	// default maximum size, and some headroom. With a fixed window gRPC does not estimate the
	// bandwidth, for which it would send a ping with each lone request.
	RequestWindow = 2 << 20
)

// ErrRootOnly refuses a call of the admin API.
var ErrRootOnly = status.Error(codes.PermissionDenied, RootOnlyText)

// RootOnlyText is the message of ErrRootOnly.
const RootOnlyText = "cleat: only the administrator may do this: use the Unix socket as root"

// Method says how the calls of a method are admitted.
type Method struct {
	Urgent   bool // they get the last of the memory
	RootOnly bool // those of others are refused before their request is read, whose decoding nothing limits
}

// ServerOptions returns the options without which the accounting of a gRPC server's
// calls would be wrong. The server accepts only a [Conn]. The caller fills the map of
// methods, by full name, before it serves.
func (a *Controller) ServerOptions(methods map[string]Method) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.InTapHandle(func(ctx context.Context, info *tap.Info) (context.Context, error) {
			return a.beginCall(ctx, info, methods[info.FullMethodName])
		}),
		grpc.ReadBufferSize(0), // every connection has one already
		grpc.WriteBufferSize(writeBufferBytes),
		grpc.Creds(acceptedCredentials{a}),
		grpc.InitialWindowSize(streamWindow), grpc.InitialConnWindowSize(RequestWindow),
	}
}

// beginCall runs in the connection's reader, before the call has a goroutine.
func (a *Controller) beginCall(ctx context.Context, info *tap.Info, method Method) (context.Context, error) {
	if BodyOf(ctx) != nil { // it came through net/http, so its body is metered and Admit counts the call
		return ctx, nil
	}
	from, refusal := connPeer(ctx)
	if refusal != nil { // everybody on the machine may be able to connect, so such a call gets no memory
		return ctx, refusal
	}
	if method.RootOnly && !from.Identity.Root {
		return ctx, ErrRootOnly
	}
	rank := budget.Small
	if method.Urgent {
		rank = budget.Urgent
	}
	call := budget.BeginCall(ctx, from.usage.memory, rank, callBytes+budget.MetadataBytes(info.Header))
	if call == nil {
		return ctx, a.TooManyRequests()
	}
	from.usage.meter.Load().Add(call)
	return call, nil
}

// Admit reserves the memory of a decoded request until Release, and returns how much
// that is. call is nil if the request came through net/http.
func (a *Controller) Admit(from *Caller, call *budget.Call, bytes int) (int64, error) {
	cost := int64(requestCopies * bytes)
	if call == nil {
		cost += callBytes
	} else if bytes <= budget.FreeBytes {
		return 0, nil
	}
	return a.admitCost(from, cost)
}

func (a *Controller) admitCost(from *Caller, cost int64) (int64, error) {
	if cost > a.mostForRequest() || !from.usage.memory.Take(budget.Requests, budget.RankOf(cost), cost) {
		return 0, a.RefuseRequest(cost / requestCopies)
	}
	return cost, nil
}

// LargestRequest returns the size of the largest request that the memory allows.
func (a *Controller) LargestRequest() int { return int(a.mostForRequest() / requestCopies) }

func (a *Controller) mostForRequest() int64 {
	l := a.limits.Load()
	return min(l.RequestBytes, budget.Large.Most(l.Pools.Most[budget.Requests]))
}

// RefuseArriving is RefuseRequest for a request whose frames find no room. gRPC refuses one
// above its own limit at the same time, and either error may reach the client, so both are equal.
func (a *Controller) RefuseArriving(call *budget.Call) error {
	bytes := call.Announced()
	if size, most := bytes-budget.MessagePrefixBytes, a.maxMessageBytes.Load(); size > most {
		return status.Errorf(codes.ResourceExhausted, "grpc: received message larger than max (%d vs. %d)", size, most)
	}
	return a.RefuseRequest(bytes)
}

// RefuseRequest counts a request of that size for which there is no room, and returns its error.
func (a *Controller) RefuseRequest(bytes int64) error {
	if most := a.LargestRequest(); bytes > int64(most) {
		return a.shed.refuse(shedRequest, status.Errorf(codes.ResourceExhausted,
			"cleat: the request has %d bytes, and this member's memory allows %d: split it, or raise memory-bytes", bytes, most))
	}
	return a.TooManyRequests()
}

// Release returns what Admit or AdmitDecoding has reserved.
func (a *Controller) Release(from *Caller, cost int64) {
	if cost > 0 {
		from.usage.memory.Give(budget.Requests, cost)
	}
}

// UnreservedBytes returns how much of a response no reservation covers.
func UnreservedBytes(response any) int {
	switch r := response.(type) {
	case wire.Message:
		return cap(r)
	case wire.Buffers: // what follows the first buffer has a reservation
		return min(cap(r[0].ReadOnlyData()), wire.MaxCopiedBytes)
	case proto.Message:
		return proto.Size(r)
	}
	return 0
}
