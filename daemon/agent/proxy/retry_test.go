// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"context"
	"io"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// replayingConn opens streams as gRPC does on a connection that has just broken: the first
// SendMsg returns io.EOF, and the stream continues with that message on the next one.
type replayingConn struct{ grpc.ClientConnInterface }

func (c replayingConn) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, o ...grpc.CallOption) (grpc.ClientStream, error) {
	s, err := c.ClientConnInterface.NewStream(ctx, d, method, o...)
	return &replayedStream{s, io.EOF}, err
}

type replayedStream struct {
	grpc.ClientStream
	next error
}

func (s *replayedStream) SendMsg(m any) error {
	err := cmp.Or(s.ClientStream.SendMsg(m), s.next)
	s.next = nil
	return err
}

func TestWatch_SendsRequestsAfterATransparentRetry(t *testing.T) {
	conn := startProxy(t, replayingConn{startMember(t).conn}, Options{})
	w := startWatch(t, conn, &pb.WatchCreateRequest{Key: []byte("k")})
	if err := w.stream.Send(progressRequest()); err != nil {
		t.Fatal(err)
	}
	if r := w.receive(); r.WatchId != allWatchers {
		t.Errorf("got %v, want progress", r)
	}
}

func TestForward_ClosesItsSideAfterATransparentRetry(t *testing.T) {
	conn := startProxy(t, replayingConn{startMember(t).conn}, Options{})
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	stream, err := pb.NewKVClient(conn).RangeStream(ctx, &pb.RangeRequest{Key: []byte("k")})
	for err == nil {
		_, err = stream.Recv()
	}
	if err != io.EOF {
		t.Errorf("the stream ends with %v", err)
	}
}
