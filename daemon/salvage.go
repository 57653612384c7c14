// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// A member whose store has kv.SalvageFile is read-only. It applies its log once, as
// far as it can, and then serves serializable reads and snapshots. It does not connect
// to other members, and it expires no leases and makes no backups.

// openRaftForSalvage opens a node that has applied the log and stopped.
func (m *member) openRaftForSalvage(c raft.Config) (*raft.Node, error) {
	if len(m.Fatal) > 0 { // the machine has not loaded its members or permissions
		return nil, <-m.Fatal
	}
	c.Salvage, c.Bootstrap = true, false
	opened := make(chan *raft.Node, 1)
	err := m.UnlessFatal(func() error {
		m.salvagingLog = true
		node, err := raft.Open(c, replica.Machine{Machine: m.machine})
		m.salvagingLog = false
		opened <- node
		return err
	})
	select {
	case node := <-opened:
		return node, err
	case <-time.After(m.closeTimeout):
		m.store = nil // the replay is blocked in it, so it stays open
		return nil, err
	}
}

// salvageNotices tells cleatctl status why the member has no leader.
func (m *member) salvageNotices() []*admin.Notice {
	if !m.facts.Salvage {
		return nil
	}
	return []*admin.Notice{{
		Check: "salvage", Fault: true, What: "it is being salvaged, so it is read-only and takes part in no election",
		Advice: "stop cleatd, and save what is readable with cleatd salvage DIRECTORY FILE",
	}}
}

// failMachine stops the member, unless a salvage has applied all that it can.
func (m *member) failMachine(err error) {
	if m.salvagingLog && errors.Is(err, kv.ErrUnreadable) {
		m.Log.Error("a log entry needs a corrupt block", "cause", err)
		return
	}
	m.Fail(err)
}
