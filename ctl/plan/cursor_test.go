// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

type stream struct {
	grpc.ClientStream
	records []*mvccpb.KeyValue
	fail    func() error
}

func (s *store) RangeStream(ctx context.Context, r *pb.RangeRequest, _ ...grpc.CallOption) (pb.KV_RangeStreamClient, error) {
	s.streams++
	if r.Revision != 1 {
		return nil, errors.New("the stream has another revision than the first page")
	}
	chunk := 0
	return &stream{records: s.recordsFrom(r.Key), fail: func() error {
		chunk++
		if s.fault != nil && chunk > s.goodChunks {
			return s.fault(ctx)
		}
		return ctx.Err()
	}}, nil
}

func (s *stream) Recv() (*pb.RangeStreamResponse, error) {
	if err := s.fail(); err != nil {
		return nil, err
	}
	if len(s.records) == 0 {
		return nil, io.EOF
	}
	chunk := s.records[:min(10, len(s.records))]
	s.records = s.records[len(chunk):]
	return &pb.RangeStreamResponse{RangeResponse: &pb.RangeResponse{Kvs: chunk}}, nil
}

func TestRead_StreamsAndResumes(t *testing.T) {
	failWith := func(code codes.Code) func(context.Context) error {
		return func(context.Context) error { return status.Error(code, "") }
	}
	for name, c := range map[string]struct {
		goodChunks     int
		fault          func(context.Context) error
		pages, streams int64
	}{
		"one stream follows the first page": {0, nil, 1, 1},
		"the timeout is for each chunk":     {0, func(ctx context.Context) error { time.Sleep(time.Second / 2); return ctx.Err() }, 1, 1},
		"a broken stream is resumed":        {20, failWith(codes.Unavailable), 2, 2},
		"an older server is read in pages":  {0, failWith(codes.Unimplemented), 5, 1},
		"pages replace a stalled stream":    {2, func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }, 5, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := randomStore(1, "", 500)
			s.goodChunks, s.fault = c.goodChunks, c.fault
			source := s.source()
			source.Timeout = time.Second
			got, err := source.Read(t.Context(), Limit{})
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			if len(got.Records) != len(s.values) || s.requests != c.pages || s.streams != c.streams {
				t.Errorf("%s: %d of %d keys in %d pages and %d streams", name, len(got.Records), len(s.values), s.requests, s.streams)
			}
		})
	}
}

func TestRead_FailsIfACompactionOvertakesIt(t *testing.T) {
	s := randomStore(1, "", 500)
	s.goodChunks, s.fault = 2, func(context.Context) error { s.err = rpctypes.ErrGRPCCompacted; return s.err }
	if _, err := s.source().Read(t.Context(), Limit{}); !errors.Is(err, rpctypes.ErrCompacted) {
		t.Errorf("got %v", err)
	}
}

func TestRead_FailsIfAStreamEndsEarly(t *testing.T) {
	s := randomStore(1, "", 500)
	s.goodChunks, s.fault = 2, func(context.Context) error { return io.EOF }
	if got, err := s.source().Read(t.Context(), Limit{}); err == nil {
		t.Errorf("got %d of %d keys", len(got.Records), len(s.values))
	}
}

func TestCursor_LeavesNoGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from, to, stop := randomStore(1, "", 500), randomStore(2, "", 500), errors.New("stop")
		err := Diff(t.Context(), from.source(), to.source(), func(Change) error {
			if from.streams+to.streams == 2 {
				synctest.Wait()
				return stop
			}
			return nil
		})
		_, tooLarge := from.source().Read(t.Context(), Limit{Bytes: 200})
		if !errors.Is(err, stop) || !errors.Is(tooLarge, ErrTooLarge) {
			t.Errorf("got %v and %v", err, tooLarge)
		}
	})
}
