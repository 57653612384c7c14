// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/daemon/api/budget"
)

// Each request fits, but none is ever completed.
func TestMeter_RefusesIncompleteRequestsThatDoNotFitTogether(t *testing.T) {
	t.Parallel()
	b := NewBudget(smallMemory)
	conn, err := net.Dial("tcp", startProxy(t, nil, Options{Budget: b}).Target())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	var headers, frames bytes.Buffer
	encoder, framer := hpack.NewEncoder(&headers), http2.NewFramer(&frames, conn)
	framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	frames.WriteString(http2.ClientPreface)
	_ = framer.WriteSettings() // writes to a buffer cannot fail
	for stream := uint32(1); stream < 100; stream += 2 {
		headers.Reset()
		for _, f := range [][2]string{{":method", "POST"}, {":scheme", "http"}, {":authority", "agent"}, {":path", pb.KV_Put_FullMethodName}, {"content-type", "application/grpc"}} {
			_ = encoder.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]})
		}
		_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: headers.Bytes(), EndHeaders: true})
		_ = framer.WriteData(stream, false, binary.BigEndian.AppendUint32([]byte{0}, 1<<20))
		for range 3 {
			_ = framer.WriteData(stream, false, make([]byte, 16<<10))
		}
	}
	if _, err := io.Copy(conn, &frames); err != nil {
		t.Fatal(err)
	}
	for {
		frame, err := framer.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if trailer, ok := frame.(*http2.MetaHeadersFrame); ok {
			if !slices.ContainsFunc(trailer.Fields, func(f hpack.HeaderField) bool { return f.Name == "grpc-status" && f.Value == "8" }) {
				t.Errorf("got %v, want ResourceExhausted", trailer.Fields)
			}
			break
		}
	}
	if held := b.pools.Used()[budget.Requests]; held > b.pools.Size(budget.Requests) {
		t.Errorf("the connection holds %d bytes", held)
	}
	_ = conn.Close() // its calls end
	b.awaitUnused(t)
}

// The response exceeds the limit of its connection, so the call ends before the rest is sent.
func TestMeter_DropsAResponseWhileItArrives(t *testing.T) {
	member := startFake(t, &fakeMember{put: func(_ context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
		return &pb.PutResponse{PrevKv: &mvccpb.KeyValue{Value: make([]byte, r.Lease)}}, nil
	}})
	var received atomic.Int64
	conn, err := grpc.NewClient("passthrough:///member", append(DialOptions(func(ctx context.Context, _ string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", member.Target())
		return stallingConn{c, &received, t.Context().Done()}, err
	}), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	b := NewBudget(smallMemory)
	kv := pb.NewKVClient(startProxy(t, conn, Options{Budget: b}))
	if _, err := kv.Put(t.Context(), &pb.PutRequest{Lease: 1 << 20}); err != nil {
		t.Fatal(err)
	}
	_, err = kv.Put(t.Context(), &pb.PutRequest{Lease: 8 << 20})
	wantRefusal(t, err, errResponseDropped)
	b.awaitUnused(t)
}

// stallingConn delivers 4 MiB, and then nothing until the test ends.
type stallingConn struct {
	net.Conn
	received *atomic.Int64
	done     <-chan struct{}
}

func (c stallingConn) Read(p []byte) (int, error) {
	if c.received.Load() > 4<<20 {
		<-c.done
	}
	n, err := c.Conn.Read(p)
	c.received.Add(int64(n))
	return n, err
}

// gRPC drops the response of a canceled call only when its writer runs again.
func TestMeter_CountsACanceledCallWhileWritingIsBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var frames bytes.Buffer
		frames.WriteString(http2.ClientPreface)
		framer := http2.NewFramer(&frames, nil)
		_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, EndHeaders: true}) // writes to a buffer cannot fail
		b := NewBudget(smallMemory)
		agent, client := net.Pipe()
		defer client.Close()
		conn := &meteredConn{agent, budget.NewServerMeter(&frames), b.connect("alice")}
		_, _ = io.Copy(io.Discard, conn)
		conn.meter.Add(startCall(t, b, conn.memory, pb.KV_Range_FullMethodName))

		go func() { _, _ = conn.Write([]byte{0}) }()
		synctest.Wait()
		_ = framer.WriteRSTStream(1, http2.ErrCodeCancel)
		_, _ = io.Copy(io.Discard, conn)
		if b.pools.Used() == (budget.Bytes{}) {
			t.Error("the call is released while gRPC holds its response")
		}
		_, _ = client.Read(make([]byte, 1))
		synctest.Wait()
		if used := b.pools.Used(); used != (budget.Bytes{}) {
			t.Errorf("bytes by pool after the write: %v", used)
		}
	})
}

// Over a slow link, the agent has nothing to write to its client for a long time.
func TestDownload_IsNotAStalledClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 1 << 20
		b := budget.New(budget.Limits{Most: budget.Bytes{budget.Responses: 2 * size}, Total: 2 * size})
		conn := b.Connect(budget.User{Name: "alice"})
		conn.OnStall(func() { t.Error("the connection was closed") })
		_, d := newDownload(t.Context(), conn.Part(), b.Limits(), true, 0, func() bool { return true })
		defer d.close()
		_ = d.Data(binary.BigEndian.AppendUint32([]byte{0}, size))
		waiting, _ := b.Connect(budget.User{Name: "bob"}).Claim(budget.Responses, budget.Large, size, nil)
		defer waiting.Release()
		for range 2 {
			if !b.CloseStalled(budget.StallTimeout) {
				t.Fatal("nobody waits")
			}
			time.Sleep(budget.StallTimeout)
			_ = d.Data(make([]byte, size/4))
		}
	})
}

// A client that has stopped reading may still send calls.
func TestDownload_SmallResponsesDoNotHideAStalledClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 1 << 20
		b := budget.New(budget.Limits{Most: budget.Bytes{budget.Responses: 2 * size}, Total: 2 * size})
		conn, closed := b.Connect(budget.User{Name: "alice"}), false
		conn.OnStall(func() { closed = true })
		arrive := func(bytes uint32) {
			_, d := newDownload(t.Context(), conn.Part(), b.Limits(), true, 0, func() bool { return true })
			defer d.close()
			_ = d.Data(binary.BigEndian.AppendUint32([]byte{0}, bytes))
		}
		arrive(size)
		waiting, _ := b.Connect(budget.User{Name: "bob"}).Claim(budget.Responses, budget.Large, size, nil)
		defer waiting.Release()
		b.CloseStalled(budget.StallTimeout)
		time.Sleep(budget.StallTimeout)
		arrive(100)
		arrive(size) // it is dropped
		b.CloseStalled(budget.StallTimeout)
		if !closed {
			t.Error("the connection is still open")
		}
	})
}
