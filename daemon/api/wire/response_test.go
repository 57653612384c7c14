// SPDX-License-Identifier: Apache-2.0

package wire

import (
	"bytes"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

func testCodec() Codec {
	return Codec{Sent: prometheus.NewCounter(prometheus.CounterOpts{Name: "sent"}), Received: prometheus.NewCounter(prometheus.CounterOpts{Name: "received"})}
}

// decoded encodes a response with the codec and decodes it as a client would.
func decoded[M proto.Message](t *testing.T, response any, into M) M {
	t.Helper()
	if err := proto.Unmarshal(wireForm(t, response), into); err != nil {
		t.Fatalf("decode %T: %v", into, err)
	}
	return into
}

func wireForm(t *testing.T, response any) []byte {
	t.Helper()
	b, err := testCodec().Marshal(response)
	if err != nil {
		t.Fatal(err)
	}
	return b.Materialize()
}

func count(t *testing.T, c prometheus.Counter) float64 {
	t.Helper()
	var m dto.Metric
	if err := c.Write(&m); err != nil {
		t.Fatal(err)
	}
	return m.GetCounter().GetValue()
}

func equal(t *testing.T, got, want proto.Message) {
	t.Helper()
	if !proto.Equal(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func record(t *testing.T, kv *mvccpb.KeyValue) []byte {
	t.Helper()
	b, err := proto.Marshal(kv)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func testEncoder() Encoder {
	return NewEncoder(math.MaxUint64, math.MaxUint64-1, func() uint64 { return math.MaxUint64 - 2 })
}

func TestResponseHeader_LargestNumbersFit(t *testing.T) {
	h := testEncoder()
	response := h.Reply(state.Reply{Revision: math.MaxInt64})
	if len(response) > maxHeaderBytes {
		t.Fatalf("header takes %d bytes, more than %d", len(response), maxHeaderBytes)
	}
	equal(t, decoded(t, response, new(pb.PutResponse)), &pb.PutResponse{Header: h.Header(math.MaxInt64)})
}

func TestResponseHeader_OmitsZeros(t *testing.T) {
	h := NewEncoder(1, 2, func() uint64 { return 0 })
	got := h.Reply(state.Reply{})
	want, err := proto.Marshal(&pb.PutResponse{Header: &pb.ResponseHeader{ClusterId: 1, MemberId: 2}})
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Fatalf("got %x, want %x", got, want)
	}
}

func TestResponse_PutHasPreviousRecord(t *testing.T) {
	h := testEncoder()
	previous := &mvccpb.KeyValue{Key: []byte("k"), Value: []byte("v"), ModRevision: 7, CreateRevision: 3, Version: 2, Lease: 9}
	payload := append([]byte{2<<3 | 2, byte(len(record(t, previous)))}, record(t, previous)...)
	got := decoded(t, h.Reply(state.Reply{Revision: 8, Payload: payload}), new(pb.PutResponse))
	equal(t, got, &pb.PutResponse{Header: h.Header(8), PrevKv: previous})
}

func TestResponse_Range(t *testing.T) {
	h := testEncoder()
	big := &mvccpb.KeyValue{Key: []byte("big"), Value: bytes.Repeat([]byte("x"), 3<<20), ModRevision: 5, CreateRevision: 5, Version: 1}
	small := &mvccpb.KeyValue{Key: []byte("small"), ModRevision: math.MaxInt64, CreateRevision: 1, Version: 1}
	cases := []struct {
		name   string
		result kv.Result
		want   *pb.RangeResponse
	}{
		{"nothing", kv.Result{Revision: 1}, &pb.RangeResponse{}},
		{"count only", kv.Result{Revision: 1, Count: 300}, &pb.RangeResponse{Count: 300}},
		{"cut", kv.Result{Revision: 9, Count: 2, More: true, Records: []kv.Record{record(t, small)}},
			&pb.RangeResponse{Kvs: []*mvccpb.KeyValue{small}, More: true, Count: 2}},
		{"one that is large", kv.Result{Revision: 9, Count: 1, Records: []kv.Record{record(t, big)}},
			&pb.RangeResponse{Kvs: []*mvccpb.KeyValue{big}, Count: 1}},
		{"beyond the pools", kv.Result{Revision: 9, Count: 3, Records: []kv.Record{record(t, big), record(t, small), record(t, big)}},
			&pb.RangeResponse{Kvs: []*mvccpb.KeyValue{big, small, big}, Count: 3}},
	}
	for _, c := range cases {
		framed := c.result
		for _, r := range c.result.Records { // the store returns records in frames of any size
			frame := append(protowire.AppendTag(nil, 2, protowire.BytesType), protowire.AppendBytes(nil, r)...)
			if n := len(framed.Frames); n == 1 {
				framed.Frames[0] = append(framed.Frames[0], frame...)
			} else {
				framed.Frames = append(framed.Frames, frame)
			}
		}
		t.Run(c.name, func(t *testing.T) {
			for _, form := range []func(kv.Result) any{
				func(r kv.Result) any { return h.Range(r, nil) },
				func(r kv.Result) any { return h.RangeChunk(r, true) },
				func(r kv.Result) any { return h.RangeChunk(r, false) },
			} {
				if plain, spliced := wireForm(t, form(c.result)), wireForm(t, form(framed)); !bytes.Equal(plain, spliced) {
					t.Errorf("records and frames differ on the wire: %d and %d bytes", len(plain), len(spliced))
				}
			}
			c.want.Header = h.Header(c.result.Revision)
			equal(t, decoded(t, h.Range(c.result, nil), new(pb.RangeResponse)), c.want)

			last := decoded(t, h.RangeChunk(c.result, true), new(pb.RangeStreamResponse))
			equal(t, last, &pb.RangeStreamResponse{RangeResponse: c.want})
			earlier := decoded(t, h.RangeChunk(c.result, false), new(pb.RangeStreamResponse))
			equal(t, earlier, &pb.RangeStreamResponse{RangeResponse: &pb.RangeResponse{Kvs: c.want.Kvs}})
		})
	}
}

func TestCodec_RefusesOtherTypes(t *testing.T) {
	c := testCodec()
	if _, err := c.Marshal(42); err == nil {
		t.Error("a number was encoded")
	}
	if err := c.Unmarshal(mem.BufferSlice{}, new(int)); err == nil {
		t.Error("a number was decoded")
	}
	if err := c.Unmarshal(mem.BufferSlice{mem.SliceBuffer{0xff}}, new(pb.PutRequest)); err == nil {
		t.Error("half a tag was decoded")
	}
}

func TestCodec_CountsBytes(t *testing.T) {
	c := testCodec()
	b, err := c.Marshal(&pb.PutRequest{Key: []byte("abc")})
	if err != nil {
		t.Fatal(err)
	}
	var r pb.PutRequest
	if err := c.Unmarshal(b, &r); err != nil || string(r.Key) != "abc" {
		t.Fatalf("got %q, %v", r.Key, err)
	}
	if sent, received := count(t, c.Sent), count(t, c.Received); sent != 5 || received != 5 {
		t.Fatalf("counted %v sent, %v received, want 5 and 5", sent, received)
	}
}

func TestTermCache_Expires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := uint64(1)
		term := newTermCache(func() uint64 { return now })
		if term.current() != 1 {
			t.Fatal("the first term is not the node's")
		}
		now = 2
		if term.current() != 1 {
			t.Error("the term was not cached")
		}
		time.Sleep(termCacheTTL)
		if term.current() != 2 {
			t.Error("the cached term did not expire")
		}
	})
}
