// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"
)

func TestClose_AbandonsASilentRefusedClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent, accepted := net.Pipe()
		defer silent.Close()
		dir := t.TempDir()
		if err := errors.Join(state{Format: stateFormat}.write(dir), os.Mkdir(filepath.Join(dir, usersDir), 0o700)); err != nil {
			t.Fatal(err)
		}
		a, err := Open(Options{Dir: dir, Registry: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		a.refused.Give(accepted)
		synctest.Wait()
		stopped := false
		go func() {
			a.Close(t.Context())
			stopped = true
		}()
		synctest.Wait()
		if !stopped {
			t.Error("the server waits for the client's handshake")
		}
	})
}
