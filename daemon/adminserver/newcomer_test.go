// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"net"
	"testing"
	"testing/synctest"

	"github.com/cleatd/cleat/internal/accept"
)

func TestNewcomer_AbandonsASilentClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent, accepted := net.Pipe()
		defer silent.Close()
		l := accept.NewHandoff("test")
		stop, err := ServeNewcomer(nil, nil, l)
		if err != nil {
			t.Fatal(err)
		}
		l.Give(accepted)
		synctest.Wait()
		stopped := false
		go func() {
			stop()
			stopped = true
		}()
		synctest.Wait()
		if !stopped {
			t.Error("the server waits for the client's handshake")
		}
	})
}
