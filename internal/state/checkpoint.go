// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/cleatd/cleat/kv"
)

// ErrOtherCluster: a checkpoint belongs to another cluster.
var ErrOtherCluster = errors.New("state: belongs to another cluster")

// Checkpoint returns the state after the entry at index. That is the newest
// entry passed to Apply, or a later one without commands; its index is then
// recorded as in Persist. The caller closes the checkpoint.
func (m *Machine) Checkpoint(index uint64) (*kv.Checkpoint, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.recordIndexLocked(index); err != nil {
		return nil, err
	}
	c, err := m.store.Checkpoint()
	if err != nil {
		return nil, err
	}
	if c.Index() != index {
		return nil, errors.Join(fmt.Errorf("state: at index %d, not at %d", c.Index(), index), c.Close())
	}
	return c, nil
}

// PreparedRestore is a checkpoint that is ready to replace the state.
type PreparedRestore struct {
	*kv.PreparedRestore
	machine *Machine
}

// PrepareRestore reads a checkpoint as [kv.Store.PrepareRestore] does, with the
// same errors, and returns ErrOtherCluster. The current state does not change.
//
// If the checkpoint is too new for this version, the member can never catch up:
// Config.Fatal is called.
func (m *Machine) PrepareRestore(from io.Reader) (*PreparedRestore, error) {
	cluster, err := m.Cluster()
	if err != nil {
		return nil, err
	}
	p, err := m.store.PrepareRestore(from, func(table byte, key, value []byte) error {
		switch {
		case table != tableMeta:
		case bytes.Equal(key, metaFormat) && len(value) == 4 && binary.BigEndian.Uint32(value) > m.maxFormat:
			return unsupportedFormat(binary.BigEndian.Uint32(value), m.maxFormat)
		case bytes.Equal(key, metaCluster) && len(value) == 8 && cluster != 0 && binary.BigEndian.Uint64(value) != cluster:
			return fmt.Errorf("%w: %016x, this member's cluster is %016x",
				ErrOtherCluster, binary.BigEndian.Uint64(value), cluster)
		}
		return nil
	})
	if errors.Is(err, ErrFormat) || errors.Is(err, kv.ErrFormat) {
		m.mu.Lock()
		defer m.mu.Unlock()
		return nil, m.failLocked(fmt.Errorf("read the leader's state: %w", err))
	}
	if err != nil {
		return nil, err
	}
	return &PreparedRestore{PreparedRestore: p, machine: m}, nil
}

// Install replaces the state as [kv.PreparedRestore.Install] does, and updates
// what is kept in memory. If the disk fails, Config.Fatal is called.
func (p *PreparedRestore) Install() error {
	m := p.machine
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed != nil {
		return m.failed
	}
	finish := m.beginRulesChange()
	defer finish(nil)
	err := p.PreparedRestore.Install()
	if errors.Is(err, kv.ErrOldCheckpoint) {
		return err
	}
	m.replacements++
	m.tokens.Clear() // the skipped entries may have revoked some of them
	if err == nil {
		err = m.leases.Reload(LeaseReader(m.store))
	}
	if err == nil {
		err = m.reload()
	}
	if err != nil {
		return m.failLocked(fmt.Errorf("install a checkpoint at entry %d: %w", p.Index(), err))
	}
	m.ledgerWaiters.notifyAll()
	return nil
}

// Replacements returns how many checkpoints have replaced the state since the start. It waits for
// one that is being installed.
func (m *Machine) Replacements() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.replacements
}
