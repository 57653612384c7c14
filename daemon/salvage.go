// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"

	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// A member whose store has kv.SalvageFile is read-only. It applies its log once, as
// far as it can, and then serves serializable reads and snapshots. It does not connect
// to other members, and it expires no leases and makes no backups.

// openRaftForSalvage opens a node that has applied the log and stopped.
func (m *member) openRaftForSalvage(c raft.Config) (*raft.Node, error) {
	if len(m.fatal) > 0 { // the machine has not loaded its members or permissions
		return nil, <-m.fatal
	}
	c.Salvage, c.Bootstrap = true, false
	m.salvagingLog = true
	defer func() { m.salvagingLog = false }()
	return raft.Open(c, replica.Machine{Machine: m.machine})
}

// failMachine stops the member, unless a salvage has applied all that it can.
func (m *member) failMachine(err error) {
	if m.salvagingLog && errors.Is(err, kv.ErrUnreadable) {
		m.log.Error("a log entry needs a corrupt block", "cause", err)
		return
	}
	m.fail(err)
}
