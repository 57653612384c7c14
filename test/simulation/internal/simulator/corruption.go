// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// The corruption check runs beside all faults, and must stay silent. When the clients have
// finished, one member gets another value for a key, and the check must name that member.

const (
	ruleNoFalseAlarm = "the corruption check suspects no healthy member"
	ruleAlarm        = "the corruption check finds a member with other data"
	ruleFrozen       = "nothing changes under the alarm CORRUPT"

	stateCorruptAlarm = "the corruption check finds a changed value"
)

var corruptionStates = []string{stateCorruptAlarm}

var corruptKey = []byte("simulator/corrupt")

// fencedExpiryFormat is the format from which no lease expires under the alarm.
const fencedExpiryFormat = 6

// checkSuspicion is called with each message of a machine's log.
func (m *machine) checkSuspicion(message string) {
	c := m.cluster
	switch {
	case !strings.HasPrefix(message, "data of members differs"):
	case c.corrupted == nil:
		c.failf(ruleNoFalseAlarm, "%s: %s", m, message)
	default:
		c.reach(stateCorruptAlarm)
	}
}

// corrupt stores corruptKey before the entry that creates it elsewhere. That transaction
// then changes nothing here, so the revisions and the log stay the same as the others'.
func (m *member) corrupt(entries []raft.Entry) {
	if !slices.ContainsFunc(entries, func(e raft.Entry) bool {
		return bytes.Contains(bytes.Join(e.Commands, nil), []byte("the same everywhere"))
	}) {
		return
	}
	store := m.state.Store()
	b := store.NewBatch()
	defer b.Close()
	txn := b.Begin()
	txn.Put(corruptKey, []byte("only here"), 0)
	txn.End()
	if err := b.Commit(store.AppliedIndex()); err != nil {
		panic(err) // no disk has a fault
	}
}

func (c *cluster) checkCorruptionAlarm() {
	d := newDice(c.plan.seed, 43)
	members := slices.DeleteFunc(c.members(), func(m *machine) bool { return m.running() == nil })
	if c.plan.tuning.hashInterval == 0 || len(members) < 2 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery()+10*c.plan.tuning.hashInterval)
	defer cancel()
	c.corrupted = pick(d, members...)
	c.corrupted.logf("gets another value")
	conn := c.probes[pick(d, members...)]
	missing := &pb.Compare{Key: corruptKey, Target: pb.Compare_VERSION}
	create := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: corruptKey, Value: []byte("the same everywhere")}}}
	_, err := pb.NewKVClient(conn).Txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{missing}, Success: []*pb.RequestOp{create}}, grpc.WaitForReady(true))
	if err != nil {
		c.failf(ruleAnswers, "%v", err)
	}
	lease, err := writeUntilAlarm(ctx, conn, pick(d, 100*time.Millisecond, 500*time.Millisecond), d.oneIn(2))
	if err != nil {
		c.failf(ruleAlarm, "%s has another value, but writes go on: %v", c.corrupted, err)
	}
	want := state.Alarm{Type: pb.AlarmType_CORRUPT}
	if len(members) > 2 { // else there is no majority
		want.Member = c.corrupted.member.id
	}
	time.Sleep(2 * frozenTTL * time.Second)
	for _, m := range members {
		s := m.member.state
		if alarms := slices.DeleteFunc(slices.Clone(s.Alarms()), func(a state.Alarm) bool { return a.Type != want.Type }); !slices.Equal(alarms, []state.Alarm{want}) {
			c.failf(ruleAlarm, "%s has the alarms %+v; want %+v", m, alarms, want)
		}
		if _, exists := s.Leases().Lookup(lease); lease != 0 && !exists && s.Format() >= fencedExpiryFormat {
			c.failf(ruleFrozen, "%s has expired lease %x", m, lease)
		}
	}
}

// frozenTTL is that of a lease which runs out under the alarm, in seconds.
const frozenTTL = 4

// writeUntilAlarm compacts all the time. If hot, it also rewrites corruptKey with its value.
// It returns the last lease that it has granted.
func writeUntilAlarm(ctx context.Context, conn *grpc.ClientConn, pause time.Duration, hot bool) (lease int64, _ error) {
	kv, put := pb.NewKVClient(conn), &pb.PutRequest{Key: []byte(healthKey)}
	if hot {
		put = &pb.PutRequest{Key: corruptKey, IgnoreValue: true}
	}
	for granted := (time.Time{}); ; time.Sleep(pause) {
		written, err := kv.Put(ctx, put)
		if err == nil {
			_, err = kv.Compact(ctx, &pb.CompactionRequest{Revision: written.Header.Revision})
		}
		if err == nil && time.Since(granted) > time.Second {
			var l *pb.LeaseGrantResponse
			if l, err = pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: frozenTTL}); err == nil {
				lease, granted = l.ID, time.Now()
			}
		}
		switch {
		case errors.Is(err, rpctypes.ErrGRPCCorrupt):
			return lease, nil
		case ctx.Err() != nil:
			return 0, fmt.Errorf("no alarm: %w", errors.Join(err, ctx.Err()))
		}
	}
}
