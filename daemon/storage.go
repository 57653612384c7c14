// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"path/filepath"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/daemon/internal/disk"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/memory"
	"github.com/cleatd/cleat/internal/diskspace"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/state"
)

// storage is the replicated data of a member, without its log. A start, a recovery and a
// restore open it.
type storage struct {
	store       *kv.Store
	machine     *state.Machine
	memoryBytes int64         // the limit of the process; used only by Open and Run
	caches      memory.Caches // fixed until the store is opened again
}

// open opens the store and loads the machine, which reports a failure to fatal. The caller
// must close the store unless it is nil, also after an error.
func (s *storage) open(p *process, r prometheus.Registerer, fatal func(error)) (err error) {
	s.memoryBytes = p.memoryLimit(p.config().MemoryBytes)
	s.caches = memory.CachesFor(s.memoryBytes)
	o := kv.Options{
		Dir: filepath.Join(p.dir.Path(), "state"), FS: p.faults.state, Space: p.reserve.InitialStoreSpace(),
		CacheBytes: s.caches.Blocks, MemtableBytes: s.caches.Memtable, RecordCacheBytes: s.caches.Records, EventCacheBytes: int(s.caches.Events),
		Logger: p.log, Registerer: r, Fatal: p.fail, OpenFiles: listen.StoreFiles(),
	}
	// A table's Bloom filter is one block, which grows with the table. If it does not fit into
	// a shard of the block cache, every look-up reads all of it.
	o.TableBytes = s.caches.Blocks
	if _, total, err := diskspace.Measure(p.dir.Path()); err == nil {
		o.TableBytes = min(o.TableBytes, disk.TableBytes(total))
		o.MemtableBytes = min(o.MemtableBytes, 2*o.TableBytes) // a flush must fit into the reserve of a small disk
	}
	if p.faults.kv != nil {
		p.faults.kv(&o)
	}
	if p.probe != nil {
		p.probe.ConfigureStore(&o)
	}
	s.store, err = kv.Open(o)
	if err != nil {
		return p.advisor().OnDataDir(err)
	}
	if err := state.CheckFormat(s.store, p.newestFormat); err != nil {
		return p.advisor().OnDataDir(err)
	}
	leases, err := lease.Load(state.LeaseReader(s.store), r)
	if err != nil {
		return err
	}
	s.machine = state.New(state.Config{
		Store: s.store, Leases: leases, Tokens: auth.NewTokens(p.config().TokenTTL()), MaxFormat: p.newestFormat, Logger: p.log, Fatal: fatal,
	})
	p.startProgress.Follow(s.machine)
	return nil
}

// offline is a member that does not run, for a recovery or a restore.
type offline struct {
	*process
	storage
}

// withStorage opens the storage, calls use, and closes the storage.
func (m *offline) withStorage(use func() error) error {
	err := m.open(m.process, prometheus.NewRegistry(), m.fail) // the metrics are not served
	if err == nil {
		err = use()
	}
	if m.store != nil {
		err = errors.Join(err, m.store.Close())
	}
	return err
}
