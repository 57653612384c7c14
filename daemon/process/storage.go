// SPDX-License-Identifier: Apache-2.0

package process

import (
	"errors"
	"path/filepath"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/disk"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/filesystem"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// Storage is the replicated data of a member, without its log. A start, a recovery and a
// restore open it.
type Storage struct {
	Store       *kv.Store
	Machine     *state.Machine
	MemoryBytes int64  // the limit of the process when the store was opened
	Caches      Caches // fixed until the store is opened again
}

// OpenStorage opens the store in Dir and loads the machine, which reports a failure to fatal. The
// caller must close the store unless it is nil, also after an error.
func (p *Process) OpenStorage(r prometheus.Registerer, fatal func(error)) (s Storage, err error) {
	s.MemoryBytes = p.MemoryLimit(p.Config().MemoryBytes)
	s.Caches = CachesFor(s.MemoryBytes)
	s.Store, err = kv.Open(p.storeOptions(s.Caches, r))
	if err != nil {
		return s, p.Advisor().OnDataDir(err)
	}
	if err := state.CheckFormat(s.Store, p.NewestFormat); err != nil {
		return s, p.Advisor().OnDataDir(err)
	}
	leases, err := lease.Load(state.LeaseReader(s.Store), r)
	if err != nil {
		return s, err
	}
	s.Machine = state.New(state.Config{
		Store:     s.Store,
		Leases:    leases,
		Tokens:    auth.NewTokens(p.Config().TokenTTL()),
		MaxFormat: p.NewestFormat,
		Logger:    p.Log,
		Fatal:     fatal,
	})
	p.StartProgress.Follow(s.Machine)
	return s, nil
}

// WithStorage opens the storage of a member that does not run, calls use, and closes the storage.
// It may never return after a fatal error of the store, so callers run it in UnlessFatal.
func (p *Process) WithStorage(use func(Storage) error) error {
	s, err := p.OpenStorage(prometheus.NewRegistry(), p.Fail) // the metrics are not served
	if err == nil {
		err = use(s)
	}
	if s.Store != nil {
		err = errors.Join(err, s.Store.Close())
	}
	return err
}

func (p *Process) storeOptions(caches Caches, r prometheus.Registerer) kv.Options {
	o := kv.Options{
		Dir:              filepath.Join(p.Dir.Path(), "state"),
		Space:            p.Reserve.InitialStoreSpace(),
		CacheBytes:       caches.Blocks,
		MemtableBytes:    caches.Memtable,
		RecordCacheBytes: caches.Records,
		EventCacheBytes:  int(caches.Events),
		Logger:           p.Log,
		Registerer:       r,
		Fatal:            p.Fail,
		OpenFiles:        listen.StoreFiles(),
	}
	// A table's Bloom filter is one block, which grows with the table. If it does not fit into
	// a shard of the block cache, every look-up reads all of it.
	o.TableBytes = caches.Blocks
	if _, total, err := filesystem.Space(p.Dir.Path()); err == nil {
		o.TableBytes = min(o.TableBytes, disk.TableBytes(total))
		o.MemtableBytes = min(o.MemtableBytes, 2*o.TableBytes) // a flush must fit into the reserve of a small disk
	}
	if p.options.ConfigureStore != nil {
		p.options.ConfigureStore(&o)
	}
	return o
}
