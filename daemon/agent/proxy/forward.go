// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"errors"
	"io"
	"math"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/internal/memberlist"
	"github.com/cleatd/cleat/internal/reason"
)

// knownMethods are those of etcd's services and of cleat's own. Only an agent pays for decoding
// their descriptors.
var knownMethods = sync.OnceValue(func() map[string]protoreflect.MethodDescriptor {
	known := map[string]protoreflect.MethodDescriptor{}
	for _, file := range []protoreflect.FileDescriptor{pb.File_rpc_proto, recipe.File_lock_proto, recipe.File_election_proto, admin.File_admin_proto, admin.File_browse_proto, admin.File_activity_proto, admin.File_access_proto} {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				m := service.Methods().Get(j)
				known["/"+string(service.FullName())+"/"+string(m.Name())] = m
			}
		}
	}
	return known
})

// isUnary reports whether a method has one request and one response. An unknown one
// is forwarded as a stream, which is right for each method but costs more.
func isUnary(method string) bool {
	m := knownMethods()[method]
	return m != nil && !m.IsStreamingClient() && !m.IsStreamingServer()
}

// callOptions are those of every call to the member. The member's own limits
// apply to its messages.
var callOptions = []grpc.CallOption{
	grpc.ForceCodecV2(codec{}), grpc.MaxCallRecvMsgSize(math.MaxInt32), grpc.MaxCallSendMsgSize(math.MaxInt32),
}

var errInterrupted = reason.Error(codes.Unavailable, reason.NotServing,
	"cleat: the agent's connection to the member was closed; a write may still take effect")

// handle serves a call, and reports Canceled or DeadlineExceeded only if that is true of the client's
// context. gRPC also returns the former when the agent closes its connection to a member, and a member
// whose clock runs faster returns the latter early. The member may have executed the request, and
// etcd's Go client retries any unary call after these codes, so it would write twice.
func (p *Proxy) handle(_ any, stream grpc.ServerStream) error {
	err := p.forward(stream)
	switch ctx := stream.Context(); status.Code(err) {
	case codes.Canceled:
		if ctx.Err() == nil {
			return errInterrupted
		}
	case codes.DeadlineExceeded: // the context's timer may fire late, so the clock decides
		if deadline, has := ctx.Deadline(); !has || time.Now().Before(deadline) {
			return rpctypes.ErrGRPCTimeout
		}
	}
	return err
}

func (p *Proxy) forward(stream grpc.ServerStream) error {
	down := stream.Context().Value(callKey{}).(*call)
	down.ServerStream = stream
	// gRPC would hold a compressed copy of a response, which is charged to no account.
	if err := grpc.SetSendCompressor(stream.Context(), encoding.Identity); err != nil {
		return err
	}
	method, ok := grpc.MethodFromServerStream(down)
	if !ok {
		return status.Error(codes.Internal, "cleat: the call has no method")
	}
	if method == pb.Auth_AuthStatus_FullMethodName {
		down.SetTrailer(metadata.Pairs(admin.AgentUserTrailer, p.userName, admin.AgentNamespaceTrailer, string(p.namespace)))
	}
	if err := p.namespace.admit(method); err != nil {
		return err
	}
	switch {
	case method == pb.Watch_Watch_FullMethodName:
		return p.serveWatch(down)
	case method == pb.Lease_LeaseKeepAlive_FullMethodName:
		return p.serveKeepAlive(down)
	case isUnary(method):
		return p.forwardUnary(method, down)
	}
	return p.forwardStream(method, down)
}

func outgoing(ctx context.Context) context.Context {
	received, _ := metadata.FromIncomingContext(ctx)
	return metadata.NewOutgoingContext(ctx, received)
}

// hasToken reports whether a program has logged in as another user.
func hasToken(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, rpctypes.TokenFieldNameGRPC)) > 0 ||
		len(metadata.ValueFromIncomingContext(ctx, rpctypes.TokenFieldNameSwagger)) > 0
}

func (p *Proxy) forwardUnary(method string, down *call) error {
	m, err := down.receiveOnly()
	if err != nil {
		return err
	}
	if method == pb.KV_Range_FullMethodName {
		if response := p.reads.respond(down.Context(), m); response != nil {
			if size := responseCharge(int64(response.data.Len()), down.becomesJSON()); size <= smallResponseBytes || down.memory.Take(budget.Responses, budget.RankOf(size), size) {
				defer response.free()
				m.free()
				return down.SendMsg(response)
			}
			response.free() // a forwarded read waits for memory
		}
	}
	ctx, t := outgoing(down.Context()), p.newTranslator(method, down)
	m, err = t.request(ctx, m)
	if err != nil {
		return err
	}
	defer m.free()
	repeatable := sync.OnceValue(func() bool { return isRead(method, m) })
	limits := p.budget.pools.Limits()
	for reserved, retried := int64(0), false; ; {
		attempt, d := newDownload(ctx, down.memory, limits, t.mayOversize(), reserved, repeatable)
		d.asJSON = down.becomesJSON()
		err := p.invoke(attempt, t, m, d, down)
		size := d.close()
		if !retried && ctx.Err() == nil && wasInterrupted(err) && repeatable() {
			down.memory.Give(d.poolFor(d.reserved), d.reserved)
			reserved, retried = 0, true
			continue
		}
		if !errors.Is(err, errResponseDropped) {
			return err
		}
		if !repeatable() {
			p.responded.NoteUnknown()
			return err
		}
		// A read is repeated when the size of its response is reserved.
		pool := limits.PoolFor(budget.Responses, size)
		if pool == budget.Oversize && (!t.mayOversize() || size > p.budget.pools.LargestOversize()) {
			return errMessageMemory
		}
		if err := down.memory.Await(ctx, pool, budget.RankOf(size), size); errors.Is(err, budget.ErrNoIdleMemory) {
			return errMessageMemory
		} else if err != nil {
			return status.FromContextError(err).Err()
		}
		reserved = size
	}
}

// wasInterrupted reports whether a call has failed because it lost its connection, its member
// or the leader. After a timeout or a refusal with a reason, another attempt would fail too.
func wasInterrupted(err error) bool {
	code := status.Code(err)
	return code == codes.Canceled ||
		code == codes.Unavailable && !errors.Is(err, rpctypes.ErrGRPCTimeout) && reason.Attached(err) == ""
}

// invoke sends a unary request to the member, and its response to the client.
func (p *Proxy) invoke(ctx context.Context, t *translator, m *message, d *download, down *call) error {
	var header, trailer metadata.MD
	options := append(slices.Clip(callOptions), grpc.Header(&header), grpc.Trailer(&trailer))
	response := new(message)
	switch err := p.conn.Invoke(ctx, t.method, m, response, options...); {
	case err == nil:
	case errors.Is(context.Cause(ctx), errResponseDropped):
		return errResponseDropped
	default:
		down.SetTrailer(trailer)
		return err
	}
	p.responded.noteResponse(t.method, response)
	response, err := t.response(response)
	if err != nil {
		return err
	}
	if t.method == pb.Cluster_MemberList_FullMethodName {
		response, err = localMembers(down, response)
		if err != nil {
			return err
		}
	}
	defer response.free()
	if !d.keep(response) {
		return errResponseDropped
	}
	down.SetTrailer(trailer)
	_ = down.SetHeader(header) // if the call has ended, sending fails too
	return down.SendMsg(response)
}

// localMembers keeps a client that refreshes its endpoints at the agent. It consumes m.
func localMembers(down *call, m *message) (*message, error) {
	list := new(pb.MemberListResponse)
	if err := m.unmarshal(list); err != nil {
		return nil, err
	}
	list.Members = memberlist.Local(down.Context(), list.Members, down.local)
	encoded, err := proto.Marshal(list)
	return messageOf(encoded), err
}

// readMethods are the unary methods that change nothing.
var readMethods = methodSet("/etcdserverpb.", "KV/Range", "Lease/LeaseTimeToLive", "Lease/LeaseLeases",
	"Auth/UserList", "Auth/UserGet", "Auth/RoleList", "Auth/RoleGet", "Cluster/MemberList", "Maintenance/Status").
	with("/cleat.admin.v1.Activity/", "Report", "Leases", "Locks").
	with("/cleat.admin.v1.Access/", "ReadAccess")

// isRead reports whether a request is safe to retry.
func isRead(method string, m *message) bool {
	switch method {
	case pb.KV_Txn_FullMethodName:
		txn := new(pb.TxnRequest)
		return m.data.Len() <= maxReadTxnBytes && m.decode(txn) == nil && onlyReads(txn)
	case recipe.Election_Leader_FullMethodName:
		return true
	}
	return readMethods[method]
}

// maxReadTxnBytes bounds the memory for decoding a transaction, which is charged to no account.
const maxReadTxnBytes = 64 << 10

func onlyReads(txn *pb.TxnRequest) bool {
	return !slices.ContainsFunc(slices.Concat(txn.Success, txn.Failure), func(op *pb.RequestOp) bool {
		return op.GetRequestRange() == nil && (op.GetRequestTxn() == nil || !onlyReads(op.GetRequestTxn()))
	})
}

// streamContext returns a context for a stream that is canceled when the proxy closes or a
// request does not fit, with the error for the client as its cause.
func (p *Proxy) streamContext(parent context.Context, down *call) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	stop := context.AfterFunc(p.lifetime, func() { cancel(rpctypes.ErrGRPCStopped) })
	stopRefusal := context.AfterFunc(down.refused, func() { cancel(context.Cause(down.refused)) })
	return ctx, func(cause error) {
		stop()
		stopRefusal()
		cancel(cause)
	}
}

var anyStream = &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}

// forwardStream has a goroutine for each direction. The stream lasts until the member closes
// it.
func (p *Proxy) forwardStream(method string, down *call) error {
	rank := budget.Large
	if method == pb.Lease_LeaseKeepAlive_FullMethodName {
		rank = budget.Small // watchers leave room for it
	}
	if !down.memory.Take(budget.Sessions, rank, streamWindow) {
		return ErrMemory
	}
	t := p.newTranslator(method, down)
	ctx, cancel := p.streamContext(outgoing(down.Context()), down)
	defer cancel(nil)
	up, err := p.conn.NewStream(p.budget.withRevisionLimit(ctx), anyStream, method, callOptions...)
	if err != nil {
		return err
	}
	p.group.Go(func() {
		if err := forwardRequests(ctx, t, down, up); err != nil {
			cancel(err)
		}
	})
	err = p.forwardResponses(ctx, t, up, down)
	down.SetTrailer(up.Trailer())
	if cause := context.Cause(ctx); err != nil && cause != nil {
		return cause
	}
	return err
}

// forwardRequests returns nil when the client has closed its side or the call has
// ended.
func forwardRequests(ctx context.Context, t *translator, down *call, up grpc.ClientStream) error {
	for {
		m, charge, err := down.receive()
		if errors.Is(err, io.EOF) {
			return up.CloseSend()
		} else if err != nil {
			return err
		}
		m, err = t.request(ctx, m)
		if err != nil {
			return err
		}
		err = sendMessage(up.SendMsg, m, func() { down.release(charge) })
		m.free()
		if err != nil && !errors.Is(err, io.EOF) { // after io.EOF, gRPC may repeat the stream
			return nil // forwardResponses receives the reason
		}
	}
}

func (p *Proxy) forwardResponses(ctx context.Context, t *translator, up grpc.ClientStream, down *call) error {
	header, err := up.Header()
	if err != nil {
		return err
	}
	if header != nil { // nil: the member refuses the call
		if err := down.SendHeader(header); err != nil {
			return err
		}
	}
	for {
		m := new(message)
		if err := up.RecvMsg(m); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		p.responded.noteResponse(t.method, m)
		m, err := t.response(m)
		if err != nil {
			return err
		}
		err = down.sendStreamed(ctx, m)
		m.free()
		if err != nil {
			return err
		}
	}
}
