// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"math"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/raft/logstore"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A member must refuse entries and deletes that do not fit. The rules here notice the
// first one that it accepts, because whether the disk then fills is a matter of luck.

const (
	// overdraft is how many bytes of entries a member may accept although they do not fit.
	overdraft = 256 << 10
	// smallDelete is the cost of a delete that may pass on any disk.
	smallDelete = 64 << 10
)

// measurement is a disk as a process has seen it.
type measurement struct {
	at            time.Duration
	free, ballast int64
}

// noteMeasurement is called whenever a process of the machine asks for the free space.
func (m *machine) noteMeasurement() {
	s, now := m.cluster.plan.space, measurement{host.Now(), m.Disk.Free(), m.ballast()}
	m.space.measurements = append(m.recentMeasurements(), now)
	m.space.seenFree[goroutineID()] = now.free
	f := m.space.store
	if f == nil {
		return
	}
	f.served = f.served || m.ready
	if now.free+now.ballast >= int64(s.reserve)*6/5 || 2*now.free < 3*s.margin() {
		f.nearSince = now.at
	}
}

// recentMeasurements returns those on which the member may still act.
func (m *machine) recentMeasurements() []measurement {
	s, oldest := &m.space, host.Now()-m.cluster.plan.idleCheck()-inFlight
	s.measurements = slices.DeleteFunc(s.measurements, func(seen measurement) bool { return seen.at < oldest })
	return s.measurements
}

// room returns the most free space that the member can believe to have, with the ballast
// that it has released since. A member that is stopping no longer checks its disk.
func (m *machine) room() int64 {
	recent := m.recentMeasurements()
	if len(recent) == 0 || m.hindered() || m.space.store.served && !m.ready {
		return math.MaxInt64
	}
	most, ballast := int64(0), m.ballast()
	for _, seen := range recent {
		most, ballast = max(most, seen.free+seen.ballast), min(ballast, seen.ballast)
	}
	return most - ballast
}

// watchAppends checks the entries that a member stores on a small disk.
func (m *member) watchAppends(c *raft.Config) {
	if wrap := c.WrapStores; m.machine.cluster.plan.space.reserve > 0 {
		c.WrapStores = func(log logstore.Store, stable logstore.StableStore) (logstore.Store, logstore.StableStore) {
			return wrap(smallLog{log, m}, stable)
		}
	}
}

type smallLog struct {
	logstore.Store
	member *member
}

// StoreLogs requires that a follower has room for entries in both its log and its state.
func (s smallLog) StoreLogs(logs []*hraft.Log) error {
	var bytes int64
	for _, l := range logs {
		bytes += int64(len(l.Data))
	}
	if m := s.member.machine; bytes > overdraft && s.member.leads == 0 {
		host.Outside(func() {
			if room := m.room(); 2*bytes > room {
				m.cluster.failf(ruleNoRoom, "%s stores %d bytes of entries with at most %d free", m, bytes, room)
			}
		})
	}
	return s.Store.StoreLogs(logs)
}

// deleteAll deletes the bulk data with one request, which costs four times its keys. Only
// a sole member's room is known: others act on reports.
func (c *cluster) deleteAll() {
	p, m := &c.pressure, c.members()[0]
	process, room := m.process, m.room()
	cost := 4 * int64(p.keyBytes) * c.workload.DeleteBulk(context.Background(), p.Uint64())
	sole := len(c.members()) == 1 && m.process == process
	room = max(room, m.room())
	if sole && cost > max(room, smallDelete) {
		c.failf(ruleNoRoom, "%s accepts a delete that costs %d bytes with at most %d free", m, cost, room)
	}
}
