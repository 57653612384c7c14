// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// loadedLeaseIndex is the grant index of loaded leases: that of the first log
// entry, which raft.Recover writes next.
const loadedLeaseIndex = 1

// attachBatchBytes is the size of keys at which LoadLeases commits a batch.
const attachBatchBytes = 1 << 20

// LoadLeases adds leases to a state that contains only keys, and attaches the
// keys to them. A key may name a missing lease, as in etcd. No command may have
// been applied before, and nobody else may use the machine.
func (m *Machine) LoadLeases(leases []lease.Lease) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.checkUnusedLocked("leases", m.leases.Len()); err != nil {
		return err
	}
	if slices.ContainsFunc(leases, lease.Lease.HasOwner) {
		if err := m.loadAccessFormatLocked(); err != nil {
			return err
		}
	}
	err := m.loadLocked(func(b *kv.Batch) error {
		w := leaseTable{b}
		for _, l := range leases {
			if err := m.leases.Grant(w, l.ID, l.TTL, loadedLeaseIndex, l.Owner); err != nil {
				return fmt.Errorf("lease %016x: %w", l.ID, err)
			}
			if l.Remaining >= l.TTL {
				continue
			}
			if err := m.leases.Checkpoint(w, lease.Ref{ID: l.ID, Granted: loadedLeaseIndex}, l.Remaining); err != nil {
				return fmt.Errorf("lease %016x: %w", l.ID, err)
			}
		}
		return nil
	})
	if err != nil || len(leases) == 0 {
		return err
	}
	type attachment struct {
		lease int64
		key   []byte
	}
	var attachments []attachment // without the values, which may be large
	size := 0
	attach := func(b *kv.Batch) error {
		for _, a := range attachments {
			if err := m.leases.Attach(leaseTable{b}, a.lease, a.key); err != nil && !errors.Is(err, lease.ErrNotFound) {
				return err
			}
		}
		return nil
	}
	err = m.store.Stream(kv.Range{Key: []byte{0}, End: []byte{0}}, kv.ReadOptions{KeysOnly: true}, func(r kv.Result) error {
		for _, record := range r.Records {
			if id := record.Lease(); id != 0 {
				attachments = append(attachments, attachment{id, bytes.Clone(record.Key())})
				size += len(record.Key())
			}
		}
		if size < attachBatchBytes {
			return nil
		}
		defer func() { attachments, size = attachments[:0], 0 }()
		return m.loadLocked(attach)
	})
	if err != nil {
		return err
	}
	return m.loadLocked(attach)
}

// LoadRules adds users, roles and limits to a state that never had any. No command may
// have been applied before, and nobody else may use the machine.
func (m *Machine) LoadRules(c auth.Content) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.checkUnusedLocked("users and roles", countRules(m.Rules())); err != nil {
		return err
	}
	if !c.Limits.Empty() {
		if err := m.loadAccessFormatLocked(); err != nil {
			return err
		}
	}
	err := m.loadLocked(func(b *kv.Batch) error {
		c.Write(authTable{b})
		return nil
	})
	if err != nil {
		return err
	}
	return m.reloadRules()
}

// loadAccessFormatLocked gives the state the format that limits and owners require. Its first member
// raises the format when it starts, but an older version must refuse the state before then too.
func (m *Machine) loadAccessFormatLocked() error {
	err := m.loadLocked(func(b *kv.Batch) error {
		writeFormat(b, AccessFormat)
		return nil
	})
	if err != nil {
		return err
	}
	return m.reloadCluster()
}

// checkUnusedLocked fails if a command was applied, or if there are items of the kind that
// is about to be loaded.
func (m *Machine) checkUnusedLocked(what string, existing int) error {
	if m.failed == nil && (m.store.AppliedIndex() != 0 || existing > 0) {
		return fmt.Errorf("state: %s can only be loaded into an unused state", what)
	}
	return m.failed
}

func countRules(r *auth.Rules) int { return len(r.Users()) + len(r.Roles()) }

// loadLocked commits what fill writes.
func (m *Machine) loadLocked(fill func(*kv.Batch) error) error {
	b := m.store.NewBatch()
	defer b.Close()
	if err := fill(b); err != nil {
		return err
	}
	return b.Commit(0)
}

// ledgerBatchBytes is the size at which LoadLedger commits a batch.
const ledgerBatchBytes = 1 << 20

// LoadLedger fills an empty ledger. walk calls add for each item. No command
// may have been applied before, and nobody else may use the machine.
func (m *Machine) LoadLedger(walk func(add func(LedgerItem) error) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.checkUnusedLocked("the ledger", 0); err != nil {
		return err
	}
	b, size := m.store.NewBatch(), 0
	defer func() { b.Close() }()
	err := walk(func(i LedgerItem) error {
		key := ledgerKey(i.Bucket, i.Key)
		setItem(b, key, i.Value, unixOrZero(i.Expires))
		size += len(key) + len(i.Value)
		if size < ledgerBatchBytes {
			return nil
		}
		var full *kv.Batch
		full, b, size = b, m.store.NewBatch(), 0
		defer full.Close()
		return full.Commit(0)
	})
	if err != nil {
		return err
	}
	return b.Commit(0)
}

// LoadOrigins adds the times and users of the revisions. walk calls add for each
// record. No command may have been applied before, and nobody else may use the machine.
func (m *Machine) LoadOrigins(walk func(add func(key, value []byte) error) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.checkUnusedLocked("times and users", 0); err != nil {
		return err
	}
	err := m.loadLocked(func(b *kv.Batch) error {
		return walk(func(key, value []byte) error {
			if err := CheckOrigin(key, value); err != nil {
				return err
			}
			b.Set(key[0], key[1:], value)
			return nil
		})
	})
	if err != nil {
		return err
	}
	return m.loadLastWriter()
}
