// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/daemon/api/admission"
)

func TestStop_AbandonsASilentClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent, accepted := net.Pipe()
		defer silent.Close()
		log := slog.New(slog.DiscardHandler)
		g := NewGRPC("test", grpc.NewServer(ServerOptions()...), log)
		g.Start()
		from := admission.New(admission.Limits{}, 1<<20, prometheus.NewRegistry(), log).RefusedPeer(net.ErrClosed)
		g.HandOff(&admission.Conn{Conn: accepted, Peer: from})
		synctest.Wait()
		stopped := false
		go func() {
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			g.Stop(ctx, func() {})
			stopped = true
		}()
		synctest.Wait()
		if !stopped {
			t.Error("the server waits for the client's handshake")
		}
	})
}
