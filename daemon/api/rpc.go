// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"errors"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/activity"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/limits"
	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/internal/protofield"
	"github.com/cleatd/cleat/internal/state"
)

// The services are registered with our own descriptions instead of the
// generated ones. Handlers return encoded messages, which the generated
// interfaces do not allow. Our descriptions also resolve a method's counters once,
// whereas an interceptor would look them up for each call.

// dispatcher does what all calls share, and calls their handlers:
//
//	begin (peer, metadata, caller) ── admission ── handler ── report (activity, access log) ── checkResponse
type dispatcher struct {
	*replica
	authorizer *authorizer
	recorder   *recorder
	streams    *streams
	metrics    *metrics
	tracker    *activity.Tracker
}

// call is what a handler knows about its call, besides the request.
type call struct {
	*caller
	start  time.Time      // the time from which the timeout for consensus counts
	quotas limits.Touched // those of the puts that it proposes
}

// restarted returns the call with a new start time: it has waited for
// clients, not for consensus.
func (c call) restarted() call { return call{c.caller, time.Now(), c.quotas} }

// handler serves a unary call. It returns a proto.Message, a [wire.Message] or [wire.Buffers].
type handler[P any] = func(context.Context, call, P) (any, error)

type description struct {
	*dispatcher
	service grpc.ServiceDesc
}

func (d *dispatcher) describe(name string, add func(*description)) *grpc.ServiceDesc {
	described := &description{d, grpc.ServiceDesc{ServiceName: name, HandlerType: (*any)(nil)}}
	add(described)
	return &described.service
}

// request constrains a message type to one that can be decoded.
type request[R any] interface {
	*R
	proto.Message
}

// unaryCall has the request and the caller of a unary call in one allocation.
type unaryCall[R any] struct {
	encoded wire.Encoded
	message R
	caller  caller
}

// unary adds an RPC with one request and one response. To gRPC it is a stream of requests,
// because only the handler of a stream starts early enough to refuse a request that is
// still arriving.
func unary[R any, P request[R]](to *description, name string, handle handler[P]) {
	d, service := to.dispatcher, to.service.ServiceName
	m := d.metrics.method(service, name, "unary")
	latency := d.metrics.durations(name)
	handle = traced(to, name, handle)
	kind := P(nil).ProtoReflect().Descriptor()
	waits, exposed := waitsByDesign(service, name), exposureOf(name)
	serve := func(_ any, ss grpc.ServerStream) error {
		ctx, u := ss.Context(), new(unaryCall[R])
		tracked := budget.CallOf(ctx)
		arrival := d.admission.Receive(ctx, &u.caller.Caller, tracked, func() error { return ss.RecvMsg(&u.encoded) })
		if arrival != nil && !errors.Is(arrival, budget.ErrNoRoom) {
			return arrival
		}
		c := call{caller: &u.caller, start: time.Now()}
		m.started.Inc()
		err := d.begin(ctx, c.caller, exposed, &d.metrics.unaryClients)
		bytes, reserved := 0, int64(0)
		defer func() { d.admission.Release(&c.Caller, reserved) }()
		if arrival != nil {
			err = cmp.Or(err, d.admission.RefuseArriving(tracked))
		} else {
			bytes = u.encoded.Len()
			shape, excessive := protofield.Measure(kind, u.encoded.ReadOnlyData())
			if err = cmp.Or(err, excessive); err == nil {
				reserved, err = d.admission.AdmitDecoding(&c.Caller, shape)
			}
			if excessive != nil || err != nil && shape.Elements > 0 { // no memory is reserved for decoding it
				u.encoded.Free()
			} else if err := u.encoded.Decode(P(&u.message)); err != nil {
				d.reportUnary(c, &finishedCall{received: bytes, err: err}, nil)
				m.done(status.Code(err))
				return err
			}
		}
		m.received.Inc()
		var response any
		if err == nil {
			tracked.Received(bytes)
			response, err = d.admitRequest(c, tracked, bytes, func() (any, error) { return underCurrentRules(ctx, c, handle, P(&u.message)) })
			if err == nil {
				err = d.countResponse(tracked, P(&u.message), response)
			}
		}
		c.start = c.start.Add(c.paced) // a team that waits for its rate does not make the member slow
		took := time.Since(c.start)
		latency.observe(took, err)
		err = clientError(d.log, name, err)
		d.reportUnary(c, &finishedCall{name: name, request: P(&u.message), waits: waits, took: took, received: bytes, err: err}, response)
		if err == nil { // after the report, because a write was executed
			err = clientError(d.log, name, c.checkResponse(exposed, response))
		}
		m.done(status.Code(err))
		if err != nil {
			return err
		}
		m.sent.Inc()
		return ss.SendMsg(admission.ReportProgress(&c.Caller, response))
	}
	to.service.Streams = append(to.service.Streams, grpc.StreamDesc{StreamName: name, Handler: serve, ClientStreams: true})
}

func (d *dispatcher) admitRequest(c call, tracked *budget.Call, bytes int, handle func() (any, error)) (any, error) {
	cost, err := d.admission.Admit(&c.Caller, tracked, bytes)
	if err != nil {
		return nil, err
	}
	defer d.admission.Release(&c.Caller, cost)
	return handle()
}

// countResponse counts a response that has no reservation until it is sent. If there is no room,
// a read is refused and its response freed. Other requests have been executed, and overdraw.
func (d *dispatcher) countResponse(tracked *budget.Call, request, response any) error {
	bytes := admission.UnreservedBytes(response)
	if tracked.Hold(bytes) {
		return nil
	}
	txn, isTxn := request.(*pb.TxnRequest)
	if _, isRange := request.(*pb.RangeRequest); isRange || isTxn && state.ReadOnly(txn) {
		wire.Free(response)
		return d.admission.TooManyRequests()
	}
	tracked.Force(bytes)
	return nil
}

// The kinds of streams, as labels of gRPC's metrics.
const serverStream, bidiStream = "server_stream", "bidi_stream"

// stream adds a streaming RPC.
func (d *description) stream(name, kind string, handle func(*rpcStream) error) {
	m := d.metrics.method(d.service.ServiceName, name, kind)
	run := traced(d, name, func(ctx context.Context, c call, ss grpc.ServerStream) (any, error) {
		stream := &rpcStream{
			call: c, ss: ss, method: m, failures: d.metrics.streamFailures, meter: streamMeter{tracker: d.tracker, caller: c.caller},
			tracked: budget.CallOf(ctx), body: admission.BodyOf(ctx), clientStreams: kind == bidiStream,
		}
		return nil, clientError(d.log, name, d.serveStream(ctx, name, stream, handle))
	})
	serve := func(_ any, ss grpc.ServerStream) error {
		m.started.Inc()
		_, err := run(ss.Context(), call{caller: &caller{stream: true}, start: time.Now()}, ss)
		m.done(status.Code(err))
		return err
	}
	d.service.Streams = append(d.service.Streams, grpc.StreamDesc{StreamName: name, Handler: serve, ClientStreams: kind == bidiStream, ServerStreams: true})
}

func (d *description) serveStream(ctx context.Context, name string, stream *rpcStream, handle func(*rpcStream) error) error {
	err := d.begin(ctx, stream.caller, toNobody, &d.metrics.streamClients)
	if err != nil {
		return err
	}
	var end func()
	stream.held, end, err = d.admission.OpenCall(ctx, &stream.Caller, name == "LeaseKeepAlive")
	if err != nil {
		return err
	}
	defer end()
	needs := streamNeeds{leader: requiresLeader(ctx), openCluster: needsOpenCluster(ctx, name), network: stream.Remote != ""}
	return d.streams.run(ctx, needs, func(ctx context.Context) error {
		if needs.openCluster && d.machine.Fence().Closed { // watchFence cancels only those that were added before
			return errClosed
		}
		if err := d.standing.check(ctx, stream.Peer, toNobody); err != nil { // likewise
			return err
		}
		stream.ctx = ctx
		err := handle(stream)
		stream.meter.count(0)
		if stream.first != nil {
			stream.held.HoldResponse(stream.lastSent)
			d.report(stream.call, &finishedCall{
				name: name, request: stream.first, waits: waitsByDesign(d.service.ServiceName, name), took: time.Since(stream.start),
				received: stream.receiving.Bytes, sent: stream.meter.sent.Load(), err: err,
			})
		}
		return err
	})
}

// rpcStream is one running stream. One goroutine may receive while another sends.
type rpcStream struct {
	call
	ss       grpc.ServerStream
	ctx      context.Context // canceled with the stream; has a cause if the server cancels it
	method   *rpcMetrics
	meter    streamMeter
	failures *prometheus.CounterVec
	held     *admission.Holding // closed when the stream has finished
	tracked  *budget.Call
	body     *admission.Body // nil unless the stream came through net/http

	clientStreams bool          // the client may send many requests
	first         proto.Message // the request of a client that sends only one; nil before it
	receiving     wire.Sized    // the last request
	lastSent      int           // the size of the last response
}

// receive returns io.EOF when the client has closed its side. The only request of a stream is
// refused if there is no memory for it. Requests of other streams wait for each other.
func (r *rpcStream) receive(m proto.Message) error {
	if r.clientStreams {
		return r.receiveNext(m)
	}
	err := r.tracked.Receive(func() error { return r.receiveNext(m) })
	if errors.Is(err, budget.ErrNoRoom) {
		return r.authorizer.admission.RefuseArriving(r.tracked)
	} else if err != nil {
		return err
	}
	r.first = m
	return r.held.HoldRequest(r.receiving.Bytes)
}

func (r *rpcStream) receiveNext(m proto.Message) error {
	r.receiving.Message = m
	if err := r.ss.RecvMsg(&r.receiving); err != nil {
		// These codes mean that the request is too large, or malformed.
		if code := status.Code(err); code == codes.ResourceExhausted || code == codes.Internal {
			r.meter.receive(0)
			r.meter.count(0) // the handler may have returned already
		}
		return err
	}
	r.method.received.Inc()
	r.meter.receive(r.receiving.Bytes)
	r.tracked.Received(r.receiving.Bytes)
	r.body.Received(r.receiving.Bytes)
	return nil
}

func (r *rpcStream) send(m any) error {
	if err := r.checkResponse(toNobody, m); err != nil {
		return err
	}
	r.lastSent = wire.Size(m) // first: gRPC frees the buffers
	r.meter.count(r.lastSent)
	if err := r.ss.SendMsg(m); err != nil {
		return err
	}
	r.method.sent.Inc()
	return nil
}

// countFailure counts a stream that was closed by neither its client nor this server.
func (r *rpcStream) countFailure(act, name string, err error) error {
	if r.ctx.Err() == nil {
		r.failures.WithLabelValues(act, name).Inc()
	}
	return err
}

// begin starts every call: it checks the peer and the metadata, identifies the caller, and
// refuses it if the member takes no clients or the data is withheld.
func (d *dispatcher) begin(ctx context.Context, c *caller, exposed exposure, count *clientVersions) error {
	from, err := admission.PeerOf(ctx)
	if err != nil {
		return err
	}
	version, given := metadataValue(ctx, rpctypes.MetadataClientAPIVersionKey)
	if !given {
		version = "unknown"
	}
	if !utf8.ValidString(version) {
		return rpctypes.ErrGRPCInvalidClientAPIVersion
	}
	count.count(version)
	respondUncompressed(ctx)
	if requiresLeader(ctx) && d.node.Status().Leader == 0 {
		return rpctypes.ErrGRPCNoLeader
	}
	d.authorizer.identify(ctx, c, from)
	d.window.Observe(c.User())
	if err := d.standing.check(ctx, from, exposed); err != nil {
		return err
	}
	return c.checkWithheld(exposed)
}

// checkResponse is the last step before a response is sent. It frees the response if the
// caller must not get it.
func (c *caller) checkResponse(exposed exposure, response any) error {
	err := cmp.Or(c.checkWithheld(exposed), c.checkCertificate())
	if err != nil {
		wire.Free(response)
	}
	return err
}

// respondUncompressed keeps gRPC from compressing the responses to a compressed
// request. It would free their reserved memory, and hold a copy that nothing counts.
func respondUncompressed(ctx context.Context) {
	s, ok := grpc.ServerTransportStreamFromContext(ctx).(interface{ SendCompress() string })
	if ok && s.SendCompress() != "" {
		_ = grpc.SetSendCompressor(ctx, encoding.Identity) // fails only after the headers
	}
}

func requiresLeader(ctx context.Context) bool {
	value, _ := metadataValue(ctx, rpctypes.MetadataRequireLeaderKey)
	return value == rpctypes.MetadataHasLeader
}

// metadataValue returns the first value of a key in a call's metadata.
func metadataValue(ctx context.Context, key string) (value string, given bool) {
	if values := metadata.ValueFromIncomingContext(ctx, key); len(values) > 0 {
		return values[0], true
	}
	return "", false
}
