// SPDX-License-Identifier: Apache-2.0

package waiting

import (
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/daemon/process"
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

func TestServeWeb_LimitsSilentConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		waiting := make(backlog, maxHTTPConns+1)
		for range cap(waiting) {
			server, client := net.Pipe()
			defer client.Close()
			waiting <- server
		}
		p := process.New(process.Options{Logger: slog.New(slog.DiscardHandler), SharesRuntime: true})
		tasks, run := p.StartTasks(t.Context(), nil)
		NewForRepair(tasks, "").ServeWeb(run, Limit(waiting), http.NotFoundHandler())
		synctest.Wait()
		if len(waiting) != 1 {
			t.Errorf("%d connections wait, want 1", len(waiting))
		}
		tasks.StopTasks()
	})
}

// Without systemd, only the log tells why a machine does not join.
func TestReport_LogsEachNewReasonOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		p := process.New(process.Options{Logger: slog.New(slog.NewTextHandler(&log, nil)), SharesRuntime: true})
		s := NewForRepair(&process.Tasks{Process: p}, "")
		s.Report(Why{What: "connection refused"})
		for range 60 {
			s.Report(Why{What: "permission denied"})
			time.Sleep(retryInterval) // synctest's clock
		}
		for _, cause := range []string{"connection refused", "permission denied"} {
			if n := strings.Count(log.String(), cause); n != 1 {
				t.Errorf("%q is logged %d times:\n%s", cause, n, &log)
			}
		}
	})
}
