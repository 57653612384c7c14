// SPDX-License-Identifier: Apache-2.0

package rpcerror

import (
	"context"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"
)

// stoppedClock is the context of a client whose deadline never comes closer.
type stoppedClock struct{ context.Context }

func (stoppedClock) Deadline() (time.Time, bool) { return time.Now().Add(200 * time.Millisecond), true }

// silentServer returns a connection to a server that never responds.
func silentServer(t *testing.T) *grpc.ClientConn {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		<-t.Context().Done()
		return nil
	}))
	go func() { _ = server.Serve(l) }() // Stop ends it
	t.Cleanup(server.Stop)
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func TestCode_OfATimeoutByTheServersClock(t *testing.T) {
	err := silentServer(t).Invoke(stoppedClock{t.Context()}, "/any/Call", new(emptypb.Empty), new(emptypb.Empty))
	if Code(err) != codes.DeadlineExceeded || !Unserved(err) {
		t.Errorf("%v has the code %v, want DeadlineExceeded", err, Code(err))
	}
}

func TestUnserved_NotAfterADecisionOrACancellation(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	canceled := silentServer(t).Invoke(ctx, "/any/Call", new(emptypb.Empty), new(emptypb.Empty))
	for _, err := range []error{nil, canceled, status.Error(codes.PermissionDenied, "no")} {
		if Unserved(err) {
			t.Errorf("%v counts as unserved", err)
		}
	}
}
