// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc/status"
)

// A traced request is a span of its caller's trace. What it waits for is a span
// within it:
//
//	etcdserverpb.KV/Put ─── agree     from the proposal until it is applied here
//	etcdserverpb.KV/Range ─ sync      until the state is as new as the request
//	                      └ read      the keys, from memory and disk
//
// A stream is one span, as in etcd. Spans contain no keys, values or users.
// Without a tracer the cost is one comparison.

// traced wraps a handler so that each call is a span. Without a tracer it
// returns the handler itself.
func traced[P any](d *description, name string, handle handler[P]) handler[P] {
	if d.tracer == nil {
		return handle
	}
	service := d.service.ServiceName
	attributes := trace.WithAttributes(attribute.String("rpc.system", "grpc"), attribute.String("rpc.service", service), attribute.String("rpc.method", name))
	return func(ctx context.Context, c call, r P) (any, error) {
		parent, _ := metadataValue(ctx, "traceparent")
		vendors, _ := metadataValue(ctx, "tracestate")
		ctx = propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier{"traceparent": parent, "tracestate": vendors})
		ctx, span := d.tracer.Start(ctx, service+"/"+name, trace.WithSpanKind(trace.SpanKindServer), trace.WithTimestamp(c.start), attributes)
		defer span.End()
		response, err := handle(ctx, c, r)
		recordError(span, err)
		return response, err
	}
}

func recordError(span trace.Span, err error) {
	if err == nil {
		return
	}
	translated, _ := statusOf(err)
	span.SetStatus(codes.Error, status.Convert(translated).Message())
	span.SetAttributes(attribute.Int("rpc.grpc.status_code", int(status.Code(translated))))
}

func (r *replica) traceStep(ctx context.Context, name string, do func(context.Context) error) error {
	if r.tracer == nil {
		return do(ctx)
	}
	ctx, span := r.tracer.Start(ctx, name)
	defer span.End()
	err := do(ctx)
	recordError(span, err)
	return err
}
