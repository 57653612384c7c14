// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"runtime/debug"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/disk"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// storage is a member's store and state machine, with the limits on their size.
type storage struct {
	process *process.Process

	store        *kv.Store // nil if there is none to close
	machine      *state.Machine
	quota        *disk.Quota
	caches       process.Caches // fixed until the store is opened again
	memoryBytes  int64          // the memory limit of the process; used only by Open and Run
	salvagingLog bool           // set while openRaftForSalvage runs; nothing else applies entries then
}

// openStorage opens the store and loads the state machine. The caller must close the result,
// also after an error.
func openStorage(p *process.Process, r prometheus.Registerer) (*storage, error) {
	s := &storage{process: p}
	opened, err := p.OpenStorage(r, s.failMachine)
	s.store = opened.Store
	if err != nil {
		return s, err
	}
	s.machine, s.memoryBytes, s.caches = opened.Machine, opened.MemoryBytes, opened.Caches
	size := func() int64 {
		total, _ := opened.Store.Size()
		return total
	}
	s.quota = disk.NewQuota(p.Config().QuotaBytes, size, p.Log)
	return s, nil
}

// checkCluster refuses a store that belongs to another cluster than the data directory.
func (s *storage) checkCluster() error {
	cluster, err := s.machine.Cluster()
	if err != nil {
		return err
	}
	if cluster != 0 && cluster != s.process.Dir.ClusterID() {
		return settings.Refusef("data directory %s: member.json names cluster %s, "+
			"the state belongs to cluster %s: if cleatd recover was interrupted, run it again",
			s.process.Dir.Path(), hexid.Padded(s.process.Dir.ClusterID()), hexid.Padded(cluster))
	}
	return nil
}

// setMemoryLimit applies a new value of the setting memory-bytes.
func (s *storage) setMemoryLimit(setting int64) {
	s.memoryBytes = s.process.MemoryLimit(setting)
	if excess := s.caches.Excess(s.memoryBytes); excess > 0 && !s.process.SharesRuntime() {
		debug.SetMemoryLimit(s.memoryBytes + excess) // or the collector would thrash until the restart
	}
}

func (s *storage) close() error {
	if s.store == nil {
		return nil
	}
	err := s.store.Close()
	s.store = nil
	return err
}
