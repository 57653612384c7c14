// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

// Before the clients start, another program may fill the disks step by step. No write makes
// a member act then, and the store has a single level, so the rules need little slack.

const (
	ruleDeleteFits = "a delete within the member's share passes"
	ruleReleases   = "a member with a tiny share releases half of its ballast"
)

const (
	// The data fits into Pebble's first level. Deleting it costs more than smallDelete, and
	// less than usefulShare.
	idleKeys, idleKeyBytes, idleValueBytes = 36, 1000, 8000
	// usefulShare is the share for deletes below which a member releases ballast.
	usefulShare = 192 << 10
)

func (c *cluster) squeezeIdleCluster() {
	d, reserve := newDice(c.plan.seed, 44), int64(c.plan.space.reserve)
	m, sole := c.resolve(follower, d), len(c.members()) == 1
	if !sole && reserve == smallReserve {
		m.setReserve(int64(d.bytes(5*smallReserve/2, 4*smallReserve)))
		defer m.setReserve(reserve)
	}
	written := c.leaveGarbage(m, d)
	for _, victim := range c.members() {
		defer victim.releaseSpace()
		if sole || victim != m {
			victim.take(reserve*int64(110+d.IntN(8))/100 - victim.ballast())
		}
	}
	time.Sleep(2 * c.plan.idleCheck()) // one member measures, and another polls it
	if sole {
		c.checkGarbage(m, int64(written+c.workload.BulkBytes())/2)
		m.take(reserve/4 + int64(d.bytes(256<<10, 4*usefulShare)))
		c.checkRelease()
	}
	c.expect(ruleDeleteFits, func(ctx context.Context) error { return m.deleteParts(ctx, idleKeys) })
}

// setReserve restarts the member with a reserve of its own, as on a disk of another size.
func (m *machine) setReserve(bytes int64) {
	m.settings["reserve-bytes"] = fmt.Sprint(bytes)
	m.stopAndWait(m.terminate)()
	m.redial(m.cluster.probes[m])
}

// leaveGarbage writes keys, and deletes a few of a sole member. The time of day may be
// wrong during the writes.
func (c *cluster) leaveGarbage(m *machine, d dice) (written int) {
	ahead := pick(d, 0, 20*time.Second, 20*time.Second, 20*time.Second)
	m.ShiftClock(ahead)
	keyBytes := idleKeyBytes
	if len(c.members()) == 1 {
		keyBytes = 16 // the history would keep long keys in blob files, too
	}
	for _, part := range d.Perm(idleKeys) {
		put := &pb.PutRequest{Key: append(workload.BulkKey(part), d.noise(keyBytes)...), Value: d.noise(idleValueBytes)}
		c.expect(ruleResponses, func(ctx context.Context) error {
			_, err := pb.NewKVClient(c.probes[m]).Put(ctx, put)
			return err
		})
	}
	written = c.workload.BulkBytes()
	if len(c.members()) > 1 {
		m.ShiftClock(-ahead)
		return written
	}
	restart := m.stopAndWait(m.terminate) // it flushes
	m.ShiftClock(-ahead)
	restart()
	m.redial(c.probes[m])
	deleted := 4 + d.IntN(4)
	c.expect(ruleDeleteFits, func(ctx context.Context) error { return m.deleteParts(ctx, deleted) })
	time.Sleep(inFlight)
	return written
}

// deleteParts deletes the first parts of the bulk data with one request, and compacts.
func (m *machine) deleteParts(ctx context.Context, count int) error {
	r := &pb.DeleteRangeRequest{Key: workload.BulkKey(0), RangeEnd: workload.BulkKey(count)}
	if _, err := pb.NewKVClient(m.cluster.probes[m]).DeleteRange(ctx, r); err != nil {
		return fmt.Errorf("%s: %w", m, err)
	}
	return m.compact(ctx)
}

// checkGarbage requires that a member near its reserve has rewritten its blob files.
func (c *cluster) checkGarbage(m *machine, most int64) {
	const ownRecords = 8 << 10 // such as certificates
	near := m.Disk.Free()+m.ballast() < int64(c.plan.space.reserve)*6/5
	if blobs, _ := m.Disk.Files("data/state/*.blob"); near && blobs > most+ownRecords {
		c.failf(ruleFrees, "%s is idle with %d bytes of blob files for %d of data", m, blobs, c.workload.BulkBytes())
	}
}

// checkRelease compares a sole member's ballast with its share. Others act on reports.
func (c *cluster) checkRelease() {
	half := int64(c.plan.space.reserve / 4)
	c.expect(ruleReleases, func(context.Context) error {
		if len(c.members()) > 1 || len(c.unstarved()) == 0 || half == 0 {
			return nil
		}
		m := c.members()[0]
		size, _ := m.member.state.Store().Size()
		if room := m.Disk.Free() - half; room/3 < usefulShare && room < 4*size && m.ballast() > half {
			return fmt.Errorf("%s has a share of %d bytes", m, room/3)
		}
		return nil
	})
}
