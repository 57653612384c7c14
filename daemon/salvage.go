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
func (d *Daemon) openRaftForSalvage(c raft.Config) (*raft.Node, error) {
	if len(d.fatal) > 0 { // the machine has not loaded its members or permissions
		return nil, <-d.fatal
	}
	c.Salvage, c.Bootstrap = true, false
	d.salvagingLog = true
	defer func() { d.salvagingLog = false }()
	return raft.Open(c, replica.Machine{Machine: d.machine})
}

// failMachine stops the member, unless a salvage has applied all that it can.
func (d *Daemon) failMachine(err error) {
	if d.salvagingLog && errors.Is(err, kv.ErrUnreadable) {
		d.log.Error("a log entry needs a corrupt block", "cause", err)
		return
	}
	d.fail(err)
}
