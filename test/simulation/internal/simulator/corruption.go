// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// The corruption check runs beside all faults, and must stay silent. When the clients have
// finished, one member gets another value for a key, and the check must name that member.

const (
	ruleNoFalseAlarm = "the corruption check suspects no healthy member"
	ruleAlarm        = "the corruption check finds a member with other data"
	ruleCompares     = "the corruption check goes on under the alarm CORRUPT"
	ruleFrozen       = "nothing changes under the alarm CORRUPT"

	stateCorruptAlarm = "the corruption check finds a changed value"
)

var corruptionStates = []string{stateCorruptAlarm, stateDiverged, stateDisputed, stateReplaying, stateOldEntry}

var corruptKey = []byte("simulator/corrupt")

const otherValue = "only here"

// tie follows a pass that compared only two members, because it had skipped the others.
// Its alarm names nobody. While that stands, only the leader's log names the minority.
type tie struct {
	raised  bool
	verdict string // the attributes of the last record that named a minority
}

var twoHashes = regexp.MustCompile(` hashes=\[\w+=\w+ \w+=\w+\]`)

// checkSuspicion is called with each record of a machine's log.
func (m *machine) checkSuspicion(message, attrs string) {
	c := m.cluster
	switch {
	case strings.Contains(message, "no reliable majority decides") && twoHashes.MatchString(attrs):
		c.tie.raised = true
	case c.tie.raised && strings.Contains(attrs, " minority="):
		c.tie.verdict = attrs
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
	txn.Put(corruptKey, []byte(otherValue), 0)
	txn.End()
	if err := b.Commit(store.AppliedIndex()); err != nil {
		panic(err) // no disk has a fault
	}
}

func (m *member) hasOtherValue() bool {
	found, err := m.state.Store().Range(kv.Range{Key: corruptKey}, kv.ReadOptions{})
	return err == nil && len(found.Records) == 1 && bytes.Contains(found.Records[0], []byte(otherValue))
}

// isFrozenWithout reports whether the member has the alarm CORRUPT and lacks a lease.
func (m *member) isFrozenWithout(lease int64) bool {
	if !slices.ContainsFunc(m.state.Alarms(), func(a state.Alarm) bool { return a.Type == pb.AlarmType_CORRUPT }) {
		return false
	}
	_, exists := m.state.Leases().Lookup(lease)
	return !exists
}

func (c *cluster) checkCorruptionAlarm() {
	d := newDice(c.plan.seed, 43)
	members := slices.DeleteFunc(c.members(), func(m *machine) bool { return m.running() == nil })
	if c.plan.tuning.hashInterval == 0 || len(members) < 2 || c.plan.focus.name == "repair" {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery()+10*c.plan.tuning.hashInterval)
	defer cancel()
	c.corrupted = pick(d, members...)
	if m := c.resolve(deal(c.plan, 42, leader, follower), d); slices.Contains(members, m) {
		c.corrupted = m
	}
	c.corrupted.logf("gets another value")
	conn := c.probes[pick(d, members...)]
	missing := &pb.Compare{Key: corruptKey, Target: pb.Compare_VERSION}
	create := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: corruptKey, Value: []byte("the same everywhere")}}}
	_, err := pb.NewKVClient(conn).Txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{missing}, Success: []*pb.RequestOp{create}}, grpc.WaitForReady(true))
	if err != nil {
		c.failf(ruleResponses, "%v", err)
	}
	lease, err := c.writeUntilAlarm(ctx, d)
	copied := func(m *machine) bool { return m.member.hasOtherValue() != (m == c.corrupted) }
	if slices.ContainsFunc(members, copied) {
		return // a checkpoint has replaced the value, or spread it
	}
	if err != nil {
		c.failf(ruleAlarm, "%s has another value, but writes go on: %v", c.corrupted, err)
	}
	if slices.ContainsFunc(members, func(m *machine) bool { return m.member.isFrozenWithout(lease) }) {
		lease = 0 // on a slow link, it may have expired before the alarm
	}
	want := state.Alarm{Type: pb.AlarmType_CORRUPT}
	if len(members) > 2 { // else there is no majority
		want.Member = c.corrupted.member.id
	}
	unnamed := state.Alarm{Type: want.Type}
	for ctx.Err() == nil && !slices.Contains(members[0].member.state.Alarms(), want) {
		if strings.Contains(c.tie.verdict, " minority=["+hexid.Padded(want.Member)+"]") {
			want = unnamed
		}
		time.Sleep(100 * time.Millisecond)
	}
	if ctx.Err() != nil && slices.ContainsFunc(members, copied) {
		return // before any pass had a majority
	}
	time.Sleep((frozenTTL + 2) * time.Second)
	for _, m := range members {
		s := m.member.state
		alarms := slices.DeleteFunc(slices.Clone(s.Alarms()), func(a state.Alarm) bool { return a.Type != want.Type || a == unnamed && a != want })
		if !slices.Equal(alarms, []state.Alarm{want}) {
			c.failf(ruleAlarm, "%s has the alarms %+v; want %+v", m, alarms, want)
		}
		if _, exists := s.Leases().Lookup(lease); lease != 0 && !exists {
			c.failf(ruleFrozen, "%s has expired lease %x", m, lease)
		}
	}
	c.copyUnderAlarm(d)
	c.checkDivergence(d)
}

// copyUnderAlarm sends a checkpoint to a follower, which replaces the other value or spreads
// it. The operator then waits for comparisons, as docs/operate/recover.md says.
func (c *cluster) copyUnderAlarm(d dice) {
	leads, m := c.leadership().machine, c.corrupted
	if leads == nil || c.plan.focus.name != "storage" {
		return
	}
	if m == leads {
		m = c.resolve(follower, d)
	}
	restart := m.stopAndWait(m.terminate)
	c.truncateLog(leads)
	restart()
	c.checkRecovery()
	want, interval := c.comparisons()+2, c.plan.tuning.hashInterval
	for until := host.Now() + c.recovery() + 10*interval; c.comparisons() < want; time.Sleep(interval) {
		if host.Now() > until {
			c.failf(ruleCompares, "the members have made %d comparisons; want %d", c.comparisons(), want)
		}
	}
	for _, a := range leads.member.state.Alarms() {
		if a.Type == pb.AlarmType_CORRUPT && a.Member != 0 && a.Member != c.corrupted.member.id {
			c.failf(ruleNoFalseAlarm, "an alarm names member %x, and the other value is from %s", a.Member, c.corrupted)
		}
	}
}

// comparisons returns how many the members have completed. Registering their counter again
// returns it; gathering all metrics would measure the real process, and change the run.
func (c *cluster) comparisons() (sum int) {
	again := prometheus.NewCounter(prometheus.CounterOpts{
		Name: "cleat_hash_comparisons_total", Help: "Complete comparisons of the data of all members that this member has made as the leader.",
	})
	for _, m := range c.members() {
		var known prometheus.AlreadyRegisteredError
		if err := m.space.metrics.Register(again); !errors.As(err, &known) {
			panic(fmt.Sprint("the counter of comparisons has changed: ", err))
		}
		alone := prometheus.NewRegistry()
		alone.MustRegister(known.ExistingCollector)
		families, _ := alone.Gather() // a counter cannot fail
		sum += int(families[0].Metric[0].GetCounter().GetValue())
	}
	return sum
}

// frozenTTL is that of a lease which runs out under the alarm, in seconds.
const frozenTTL = 3

// sampledVersions is of how many versions the check hashes one, if a key is rewritten during a pass.
const sampledVersions = 8

// writeUntilAlarm writes and compacts all the time, and returns the last lease that it has
// granted. A busy writer rewrites corruptKey with its value, and a slow link to one follower
// makes each step of the check outlast a compaction.
func (c *cluster) writeUntilAlarm(ctx context.Context, d dice) (lease int64, _ error) {
	conn, pause := c.probes[c.resolve(leader, d)], pick(d, 100*time.Millisecond, 500*time.Millisecond)
	client, put, puts := pb.NewKVClient(conn), &pb.PutRequest{Key: []byte(healthKey)}, int64(1)
	if !d.oneIn(5) {
		put, puts, pause = &pb.PutRequest{Key: corruptKey, IgnoreValue: true}, sampledVersions, c.plan.timeout*2/5
		i := &injection{dice: d, cluster: c, machine: c.resolve(follower, d)}
		heal, over := host.Inject(host.LinkFault{Links: i.across(0, true), Delay: c.plan.timeout / 4}), make(chan struct{})
		defer close(over)
		go func() {
			c.await(trigger{event: installs, count: 1}, over) // behind a tiny log, it would hash one slice per checkpoint
			heal()
		}()
	}
	for granted := (time.Time{}); ; time.Sleep(pause) {
		var others sync.WaitGroup
		for range puts - 1 {
			others.Go(func() { _, _ = client.Put(ctx, put) }) // the last one fails, too
		}
		others.Wait()
		written, err := client.Put(ctx, put)
		if err == nil {
			err = c.sendCompaction(ctx, client, &pb.CompactionRequest{Revision: written.Header.Revision - puts + 1})
		}
		if err == nil && time.Since(granted) > time.Second/2 {
			var l *pb.LeaseGrantResponse
			l, err = pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: frozenTTL})
			if err == nil {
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
