// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// stallTimeout is how long a request may wait for its response until the member is suspected.
// A suspicion costs one read, so a request that waits for a lock need not be an exception.
const stallTimeout = 500 * time.Millisecond

// observedConn reports the requests that get no response in time, or the code Unavailable.
type observedConn struct {
	grpc.ClientConnInterface
	onStall func()
}

func (c observedConn) Invoke(ctx context.Context, method string, request, response any, o ...grpc.CallOption) error {
	defer time.AfterFunc(stallTimeout, c.onStall).Stop()
	return c.observe(c.ClientConnInterface.Invoke(ctx, method, request, response, o...))
}

func (c observedConn) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, o ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := c.ClientConnInterface.NewStream(ctx, d, method, o...)
	if err != nil {
		return nil, c.observe(err)
	}
	return &observedStream{ClientStream: stream, conn: c}, nil
}

// observe also reports a timeout, because a client's deadline may be shorter than stallTimeout.
func (c observedConn) observe(err error) error {
	if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
		c.onStall()
	}
	return err
}

// observedStream expects some response after a request.
type observedStream struct {
	grpc.ClientStream
	conn    observedConn
	waiting atomic.Pointer[time.Timer] // of the first request since the last response; may be nil
}

func (s *observedStream) SendMsg(m any) error {
	if s.waiting.Load() == nil { // only one goroutine sends
		s.waiting.Store(time.AfterFunc(stallTimeout, s.conn.onStall))
	}
	return s.ClientStream.SendMsg(m)
}

func (s *observedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if timer := s.waiting.Swap(nil); timer != nil {
		timer.Stop()
	}
	return s.conn.observe(err)
}
