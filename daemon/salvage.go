// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// A member whose store has kv.SalvageFile is read-only. It applies its log once, as
// far as it can, and then serves serializable reads and snapshots. It does not connect
// to other members, and it expires no leases and makes no backups.

// openRaftForSalvage opens a node that has applied the log and stopped.
func (s *storage) openRaftForSalvage(c raft.Config, closeTimeout time.Duration) (*raft.Node, error) {
	if len(s.process.Fatal) > 0 { // the machine has not loaded its members or permissions
		return nil, <-s.process.Fatal
	}
	c.Salvage, c.Bootstrap = true, false
	opened := make(chan *raft.Node, 1)
	err := s.process.UnlessFatal(func() error {
		s.salvagingLog = true
		node, err := raft.Open(c, cluster.Machine{Machine: s.machine})
		s.salvagingLog = false
		opened <- node
		return err
	})
	select {
	case node := <-opened:
		return node, err
	case <-time.After(closeTimeout):
		s.store = nil // the replay is blocked in it, so it stays open
		return nil, err
	}
}

// failMachine stops the member, unless a salvage has applied all that it can.
func (s *storage) failMachine(err error) {
	if s.salvagingLog && errors.Is(err, kv.ErrUnreadable) {
		s.process.Log.Error("a log entry needs a corrupt block", "cause", err)
		return
	}
	s.process.Fail(err)
}
