// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const ruleSalvage = "a salvaged member only serves reads and snapshots"

// salvage corrupts a table or blob file of the last copy. If that yields no snapshot, the
// operator restores an older one.
func (a *aftermath) salvage() {
	m, s := pick(a.dice, a.members()...), a.snapshot()
	promised := s.Revision
	defer m.withoutRepairs()()
	m.excuse(func(err error) bool { return errors.Is(err, daemon.ErrConfig) })
	a.storm(func() { a.overwriteScratch(120, pick(a.dice, 150, 300)) }) // below and above the size of blobs
	a.readAll(m)
	restart := m.stopCleanly()
	repair := m.rotState(a.has("the largest file", 3, 4))
	restart()
	for end := host.Now() + 10*time.Second; !m.ready && m.process.Running() && host.Now() < end; {
		time.Sleep(100 * time.Microsecond)
	}
	starts := m.ready // so the block has no leases, members, permissions or certificates
	a.findCorruption(m)
	a.lost = append(a.lost, a.crash(a.except(m)...))
	restart = a.crash(m)
	a.noteOutage()
	if os.Rename(m.path("data/state/CORRUPT"), m.path("data/state/SALVAGE")) == nil {
		m.Disk.Sync()
		a.salvaging, a.current.silent = true, false
		restart()
		saved := a.readSalvaged(m, starts)
		restart = a.crash(m)
		if saved == nil && a.has("faulty memory", 3, 4) {
			repair()
			restart()
			saved = a.readSalvaged(m, true)
			if saved == nil || saved.Revision < m.served.revision {
				a.require(ruleSalvage, errors.New("it saves no snapshot of all that it has served"), "the intact %s", m)
			}
			restart = a.crash(m)
		}
		if saved != nil { // only what the member had applied is surely committed
			s, promised = saved, min(saved.Revision, m.served.revision)
		}
		a.current.silent = true
	}
	a.restore(m, s.path, promised, restart)
	a.regroup(m)
	a.salvaging = false // the agents may have cached it until now
}

// rotState flips a bit in a table or blob file of a stopped member.
func (m *machine) rotState(largest bool) (repair func()) {
	const dir = "data/state/"
	intact := readFiles(m.path(dir))
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(intact)), func(name string) bool {
		return filepath.Ext(name) != ".sst" && filepath.Ext(name) != ".blob"
	})
	if largest && len(names) > 0 {
		names = []string{slices.MaxFunc(names, func(a, b string) int { return len(intact[a]) - len(intact[b]) })}
	}
	path, offset := m.Disk.Rot(func(path string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return path == dir+name })
	})
	m.logf("a bit flips in byte %d of %q", offset, path)
	return func() {
		m.logf("%q reads correctly again", path)
		m.Disk.WriteFile(path, string(intact[filepath.Base(path)]))
	}
}

// findCorruption reads all tables, unless a log entry needs the corrupt block first.
func (a *aftermath) findCorruption(m *machine) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second+5*a.plan.timeout)
	defer cancel()
	write := a.has("a write", 3, 4)
	_ = eventually(ctx, 5*time.Second, func(ctx context.Context) (err error) { // the bit may be unused
		if write {
			err = a.deleteScratch(ctx, m)
		}
		if err == nil {
			_, err = m.saveSnapshot(ctx, withoutQuorum)
		}
		if m.refused != nil {
			return nil
		}
		return err
	})
}

// readSalvaged returns nil if the member needs the corrupt block for a snapshot.
func (a *aftermath) readSalvaged(m *machine, starts bool) *snapshot {
	since := host.Now()
	a.insist(ruleProcedure, "the start of the salvaged member", func(ctx context.Context) error {
		if _, err := a.status(ctx, m); m.refused == nil {
			return err
		}
		return nil
	})
	if m.refused != nil {
		if starts {
			a.require(ruleSalvage, m.refused, "%s does not start", m)
		}
		return nil
	}
	a.reach(stateSalvaged)
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	if _, err := m.cleatctl(ctx, "backup", "now"); err == nil {
		a.require(ruleSalvage, errors.New("it has saved a backup"), "%s", m)
	}
	_, _ = a.put(m, 0)
	if a.current.lastAck > since {
		a.require(ruleSalvage, errors.New("it has acknowledged a write"), "%s", m)
	}
	had := m.served
	m.served.revision = 0 // it may stop before that
	s, _ := m.saveSnapshot(ctx, withoutQuorum)
	m.served = had
	return s
}
