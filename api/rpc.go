// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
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

	"github.com/cleatd/cleat/api/internal/activity"
	"github.com/cleatd/cleat/api/internal/admission"
	"github.com/cleatd/cleat/api/internal/wire"
)

// The services are registered with our own descriptions instead of the
// generated ones. Handlers return encoded messages, which the generated
// interfaces do not allow. And what all calls share (metrics, identity,
// metadata, errors) is one function with its counters at hand, instead of
// interceptors that look them up.

// dispatcher does what all calls share, and calls their handlers.
type dispatcher struct {
	*replica
	admission *admission.Controller
	recorder  *recorder
	streams   *streams
	metrics   *metrics
	tracker   *activity.Tracker
}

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

type sizedRequest[R any, P request[R]] struct {
	message R
	bytes   int
	meter   meter // here, to spare an allocation

	// A transaction reserves memory before it is decoded.
	admission *admission.Controller
	txnFrom   *admission.Peer // nil for other requests
	reserved  int64
	refusal   error // the message is empty
}

func (a *sizedRequest[R, P]) Prepare(encoded []byte) proto.Message {
	a.bytes = len(encoded)
	if admission.IsRefused(encoded) {
		a.refusal = rpctypes.ErrGRPCRequestTooManyRequests
	} else if a.txnFrom != nil {
		a.reserved, a.refusal = a.admission.AdmitTxn(a.txnFrom, encoded)
	}
	if a.refusal != nil {
		return nil
	}
	return P(&a.message)
}

func (a *sizedRequest[R, P]) release() {
	if a.reserved > 0 {
		a.admission.Release(a.txnFrom, a.reserved)
	}
}

// unary adds an RPC with one request and one response. The handler returns
// a proto.Message, a [wire.Message] or [wire.Buffers].
func unary[R any, P request[R]](to *description, name string, handle func(context.Context, call, P) (any, error)) {
	d, service := to.dispatcher, to.service.ServiceName
	m := d.metrics.method(service, name, "unary")
	latency := d.metrics.durations(name)
	handle = traced(d, service, name, handle)
	_, isTxn := any(P(nil)).(*pb.TxnRequest)
	waits := waitsByDesign(service, name)
	serve := func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		c := call{start: time.Now()}
		m.started.Inc()
		received := new(sizedRequest[R, P])
		defer received.release()
		from, err := d.checkCall(ctx, &d.metrics.unaryClients)
		if c.caller = from; isTxn && err == nil {
			received.admission, received.txnFrom = d.admission, from
		} else if isTxn {
			received.refusal = err
		}
		if err := decode(received); err != nil {
			received.meter.start(ctx, d.tracker, from, false)
			received.meter.finish(&finishedCall{start: c.start, traffic: activity.Traffic{Requests: 1, Received: int64(received.bytes)}, err: err}, nil)
			m.done(status.Code(err))
			return nil, err
		}
		m.received.Inc()
		ctx = d.recorder.withUser(received.meter.start(ctx, d.tracker, from, d.machine.Rules().Enabled), from)
		tracked := admission.CallOf(ctx)
		tracked.Received(received.bytes)
		var reply any
		if err = cmp.Or(err, received.refusal); err == nil {
			reply, err = d.admitRequest(c, received.bytes, func() (any, error) { return handle(ctx, c, P(&received.message)) })
		}
		took := time.Since(c.start)
		latency.observe(took, err)
		err = clientError(d.log, name, err)
		received.meter.finish(&finishedCall{
			name: name, request: P(&received.message), waits: waits, start: c.start, took: took,
			traffic: activity.Traffic{Requests: 1, Received: int64(received.bytes)}, err: err,
		}, reply)
		if d.recorder.accessLog.Load() != nil {
			d.recorder.recordAccess(ctx, c.caller, c.start, name, P(&received.message), err)
		}
		if err != nil {
			m.done(status.Code(err))
			return nil, err
		}
		m.done(0)
		m.sent.Inc()
		tracked.Respond(reply)
		return reply, nil
	}
	to.service.Methods = append(to.service.Methods, grpc.MethodDesc{MethodName: name, Handler: serve})
}

func (d *dispatcher) admitRequest(c call, bytes int, handle func() (any, error)) (any, error) {
	cost, err := d.admission.Admit(c.caller, bytes)
	if err != nil {
		return nil, err
	}
	defer d.admission.Release(c.caller, cost)
	return handle()
}

type call struct {
	caller *admission.Peer
	start  time.Time
}

// restarted returns the call with a new start time: it has waited for other
// clients, not for consensus.
func (c call) restarted() call { return call{caller: c.caller, start: time.Now()} }

// The kinds of streams, as labels of gRPC's metrics.
const serverStream, bidiStream = "server_stream", "bidi_stream"

func (d *description) stream(name, kind string, handle func(*rpcStream) error) {
	m := d.metrics.method(d.service.ServiceName, name, kind)
	serve := d.tracedStream(d.service.ServiceName, name, func(ss grpc.ServerStream) error {
		m.started.Inc()
		err := clientError(d.log, name, d.serveStream(ss, name, m, kind == bidiStream, handle))
		m.done(status.Code(err))
		return err
	})
	d.service.Streams = append(d.service.Streams, grpc.StreamDesc{
		StreamName: name, Handler: func(_ any, ss grpc.ServerStream) error { return serve(ss) },
		ClientStreams: kind == bidiStream, ServerStreams: true,
	})
}

func (d *description) serveStream(ss grpc.ServerStream, name string, m *rpcMetrics, clientStreams bool, handle func(*rpcStream) error) error {
	start := time.Now()
	from, err := d.checkCall(ss.Context(), &d.metrics.streamClients)
	if err != nil {
		return err
	}
	var held *admission.Holding
	if name == "LeaseKeepAlive" {
		held, err = d.admission.OpenKeepAlive(ss.Context(), from)
	} else {
		held, err = d.admission.OpenCall(ss.Context(), from, 0)
	}
	if err != nil {
		return err
	}
	tracked := admission.CallOf(ss.Context())
	defer tracked.CloseAtEnd(held)
	meter := new(streamMeter)
	ctx, end := d.streams.add(d.recorder.withUser(meter.start(ss.Context(), d.tracker, from, true), from), requiresLeader(ss.Context()))
	defer end()
	stream := &rpcStream{
		ss: ss, ctx: ctx, caller: from, method: m, failures: d.metrics.streamFailures,
		held: held, tracked: tracked, body: admission.BodyOf(ctx), clientStreams: clientStreams, meter: meter,
	}
	err = handle(stream)
	meter.count(0)
	if stream.first != nil {
		meter.countRequest(&finishedCall{
			name: name, request: stream.first, waits: waitsByDesign(d.service.ServiceName, name), start: start, took: time.Since(start),
			traffic: activity.Traffic{Requests: 1, Received: int64(stream.receiving.bytes), Sent: meter.sent.Load()}, err: err,
		}, time.Now())
	}
	if d.recorder.accessLog.Load() != nil {
		d.recorder.recordAccess(ctx, from, start, name, stream.first, err)
	}
	if cause := context.Cause(ctx); cause != nil && err != nil {
		return cause
	}
	return err
}

// rpcStream is one running stream. One goroutine may receive while another sends.
type rpcStream struct {
	ss       grpc.ServerStream
	ctx      context.Context // canceled with the stream; has a cause if the server cancels it
	caller   *admission.Peer
	method   *rpcMetrics
	meter    *streamMeter
	failures *prometheus.CounterVec
	held     *admission.Holding // closed when the stream has finished
	tracked  *admission.Call
	body     *admission.Body // nil unless the stream came through net/http

	clientStreams bool          // the client may send many requests
	first         proto.Message // the request of a client that sends only one; nil before it
	receiving     streamRequest // the last request
}

type streamRequest struct {
	message proto.Message // nil once it is decoded
	bytes   int
}

func (r *streamRequest) Prepare(encoded []byte) (m proto.Message) {
	m, r.message, r.bytes = r.message, nil, len(encoded)
	return m
}

// receive returns io.EOF when the client has closed its side.
func (r *rpcStream) receive(m proto.Message) error {
	r.receiving.message = m
	if err := r.ss.RecvMsg(&r.receiving); err != nil {
		if code := status.Code(err); code == codes.ResourceExhausted || code == codes.Internal { // too large, or malformed
			r.meter.receive(0)
			r.meter.count(0) // the handler may have returned already
		}
		return err
	}
	r.method.received.Inc()
	r.meter.receive(r.receiving.bytes)
	r.tracked.Received(r.receiving.bytes)
	r.body.Received(r.receiving.bytes)
	if r.clientStreams {
		return nil
	}
	r.first = m
	return r.held.HoldRequest(r.receiving.bytes)
}

func (r *rpcStream) send(m any) error {
	r.meter.count(wire.Size(m)) // first: gRPC frees the buffers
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

// checkCall starts every call: it finds the caller and checks the request's
// metadata.
func (d *dispatcher) checkCall(ctx context.Context, count *clientVersions) (*admission.Peer, error) {
	from, err := admission.PeerOf(ctx)
	if err != nil {
		return nil, err
	}
	version := "unknown"
	if values := metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataClientAPIVersionKey); len(values) > 0 {
		version = values[0]
	}
	if !utf8.ValidString(version) {
		return nil, rpctypes.ErrGRPCInvalidClientAPIVersion
	}
	count.count(version)
	respondUncompressed(ctx)
	if requiresLeader(ctx) && d.node.Status().Leader == 0 {
		return nil, rpctypes.ErrGRPCNoLeader
	}
	return from, nil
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
	values := metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey)
	return len(values) > 0 && values[0] == rpctypes.MetadataHasLeader
}
