// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"net"
	"testing"
	"testing/synctest"

	"github.com/cleatd/cleat/internal/accept"
)

func TestClose_AbandonsASilentClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent, accepted := net.Pipe()
		defer silent.Close()
		p, l := New(nil, Options{}), accept.NewHandoff("test")
		go func() { _ = p.Serve(l) }() // ends with Close
		l.Give(accepted)
		synctest.Wait()
		stopped := false
		go func() {
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			p.Close(ctx)
			stopped = true
		}()
		synctest.Wait()
		if !stopped {
			t.Error("the server waits for the client's handshake")
		}
	})
}
