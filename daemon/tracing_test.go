// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	spans "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// traceCollector is an OTLP collector that records spans.
type traceCollector struct {
	collector.UnimplementedTraceServiceServer

	mu    sync.Mutex
	spans []*spans.Span // under mu
	who   string        // under mu: the resource
}

func (c *traceCollector) Export(_ context.Context, r *collector.ExportTraceServiceRequest) (*collector.ExportTraceServiceResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, resource := range r.ResourceSpans {
		c.who = resource.Resource.String()
		for _, scope := range resource.ScopeSpans {
			c.spans = append(c.spans, scope.Spans...)
		}
	}
	return &collector.ExportTraceServiceResponse{}, nil
}

func startTraceCollector(t *testing.T) (*traceCollector, string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c, server := new(traceCollector), grpc.NewServer()
	collector.RegisterTraceServiceServer(server, c)
	done := make(chan error, 1)
	go func() { done <- server.Serve(l) }()
	t.Cleanup(func() { server.Stop(); <-done })
	return c, l.Addr().String()
}

// Requests and streams of a traced client are spans of its trace, with their
// waiting times and status codes. Other requests are not traced. The last spans
// are sent when the member stops.
func TestTracing_ContinuesTheCallersTrace(t *testing.T) {
	c, address := startTraceCollector(t)
	o := testOptions(t, shortDir(t))
	o.Config.TracingAddress = address
	m := startMember(t, o)
	const trace = "4bf92f3577b34da6a3ce929d0e0e4736"
	ctx := metadata.AppendToOutgoingContext(testContext(t), "traceparent", "00-"+trace+"-00f067aa0ba902b7-01")
	if _, err := m.client.Put(ctx, "secret", "hidden"); err != nil {
		t.Fatal(err)
	}
	if _, err := m.client.Get(ctx, "secret"); err != nil {
		t.Fatal(err)
	}
	if _, err := m.client.Get(testContext(t), "secret"); err != nil {
		t.Fatal(err)
	}
	if _, err := m.client.Get(ctx, "secret", clientv3.WithSerializable(), clientv3.WithRev(99)); !errors.Is(err, rpctypes.ErrFutureRev) {
		t.Fatal(err)
	}
	chunks, err := pb.NewKVClient(m.client.ActiveConnection()).RangeStream(ctx, &pb.RangeRequest{Key: []byte("secret")})
	for err == nil {
		_, err = chunks.Recv()
	}
	if !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	if err := m.shutdown(); err != nil {
		t.Fatal(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	names := map[string]string{}
	for _, s := range c.spans {
		names[string(s.SpanId)] = s.Name
	}
	var got []string // in the order of their ends
	for _, s := range c.spans {
		line := names[string(s.ParentSpanId)] + ">" + s.Name
		for _, a := range s.Attributes {
			if a.Key == "rpc.grpc.status_code" {
				line += fmt.Sprint(" ", a.Value.GetIntValue(), " ", s.Status.Message)
			}
		}
		got = append(got, line)
		if text := s.String(); strings.Contains(text, "secret") || strings.Contains(text, "hidden") {
			t.Errorf("a span contains a key or a value: %s", text)
		}
	}
	const future = " 11 etcdserver: mvcc: required revision is a future revision"
	want := []string{
		"etcdserverpb.KV/Put>agree", ">etcdserverpb.KV/Put",
		"etcdserverpb.KV/Range>sync", "etcdserverpb.KV/Range>read", ">etcdserverpb.KV/Range",
		"etcdserverpb.KV/Range>read" + future, ">etcdserverpb.KV/Range" + future,
		"etcdserverpb.KV/RangeStream>sync", ">etcdserverpb.KV/RangeStream",
	}
	if !slices.Equal(got, want) || !strings.Contains(c.who, "cleat") {
		t.Errorf("spans %q of %s, want %q", got, c.who, want)
	}
}
