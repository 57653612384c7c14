// SPDX-License-Identifier: Apache-2.0

package accept

import (
	"context"
	"net"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/emptypb"
)

// The time is virtual.
func TestDrain_FinishesRequestsBesideASilentClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, l, respond := NewHandshakes(), bufconn.Listen(1<<16), make(chan struct{})
		server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
			<-respond
			return s.SendMsg(new(emptypb.Empty))
		}))
		go func() { _ = server.Serve(h.Listener(l)) }() // ends with the drain
		silent, err := l.Dial()
		if err != nil {
			t.Fatal(err)
		}
		defer silent.Close()
		client, err := grpc.NewClient("passthrough:test", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return l.Dial() }))
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		result := make(chan error)
		go func() { result <- client.Invoke(t.Context(), "/test/Slow", new(emptypb.Empty), new(emptypb.Empty)) }()
		synctest.Wait()

		go h.Drain(server.GracefulStop)
		soon, cancel := context.WithTimeout(t.Context(), 2*handshakeGrace)
		defer cancel()
		if !client.WaitForStateChange(soon, connectivity.Ready) {
			t.Error("the other client gets no GOAWAY")
		}
		synctest.Wait()
		close(respond)
		if err := <-result; err != nil {
			t.Errorf("the running request: %v", err)
		}
	})
}
