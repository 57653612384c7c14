// SPDX-License-Identifier: Apache-2.0

package standin

import (
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/cleatd/cleat/daemon/internal/process"
)

// backlog is a listener whose connections wait in a channel.
type backlog chan net.Conn

func (b backlog) Addr() net.Addr { return new(net.TCPAddr) }

func (b backlog) Close() error {
	close(b)
	return nil
}

func (b backlog) Accept() (net.Conn, error) {
	c, open := <-b
	if !open {
		return nil, net.ErrClosed
	}
	return c, nil
}

func TestRepair_LimitsSilentConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		waiting := make(backlog, maxScrapeConns+1)
		for range cap(waiting) {
			server, client := net.Pipe()
			defer client.Close()
			waiting <- server
		}
		p := process.New(process.Options{Logger: slog.New(slog.DiscardHandler), SharesRuntime: true})
		tasks, run := p.StartTasks(t.Context(), nil)
		New(run, tasks).serveHTTP(run, waiting, new(tls.Config), http.NotFoundHandler())
		synctest.Wait()
		if len(waiting) != 1 {
			t.Errorf("%d connections wait, want 1", len(waiting))
		}
		tasks.StopTasks()
	})
}
