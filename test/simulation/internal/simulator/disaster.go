// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// Package workload knows one history, so disasters come after its clients have finished.
// Each takes a healthy cluster to another healthy one, under ordinary faults:
//
//	members are lost ─► one machine founds a cluster ─► old members return ─► they join it
//	                    (recover, restore, follow)      (sometimes)

const (
	ruleProcedure  = "the documented steps overcome a disaster"
	ruleInherits   = "a new cluster has the writes that its source had"
	ruleAcked      = "a cluster keeps the writes that it has acknowledged"
	ruleRefuses    = "a recovery is refused if it would lose writes or split the cluster"
	ruleYields     = "old members stop writing, or report the new cluster"
	ruleBystander  = "the recovery of a removed member stops nobody"
	ruleLastCopy   = "a member that joins another cluster keeps its data"
	ruleOneHistory = "an agent does not mix two histories"

	stateRecovered       = "a running member is recovered"
	stateOlderLog        = "a recovery is refused for a newer log"
	stateWritesLost      = "a new cluster lacks acknowledged writes"
	stateSuperseded      = "an old majority returns and stops writing"
	stateRestoreRepeated = "an interrupted restore is repeated"
	stateSalvaged        = "a member is salvaged"
	stateTakenOver       = "a second site takes over behind a fence"
	stateDiscarded       = "an old member joins the new cluster and keeps its data"
	stateWatcherCanceled = "an agent cancels a watcher of a lost cluster"
)

var disasterStates = []string{
	stateRecovered, stateOlderLog, stateWritesLost, stateSuperseded, stateRestoreRepeated, stateSalvaged, stateTakenOver,
	stateDiscarded, stateWatcherCanceled,
}

// disaster ends a history. Its function returns the machine that has founded the next.
type disaster struct {
	name   string
	weight int
	play   func(*aftermath) *machine
}

var disasters = []disaster{
	{"lost majority", 5, (*aftermath).recoverMinority},
	{"removed survivor", 1, (*aftermath).recoverRemoved},
	{"restore", 3, (*aftermath).restoreBackup},
	{"salvage", 2, (*aftermath).salvage},
	{"second site", 2, (*aftermath).moveToSecondSite},
}

// aftermath is the operator of the disasters.
type aftermath struct {
	*cluster
	*witness
	dice
	current, former *history
	lost            []func() // each brings back members of the former cluster
	faults          int      // drawn so far
	agentsFind      bool     // the agents know the address and the CA of the next founder
}

func (p *plan) wantsDisaster() bool {
	return slices.ContainsFunc(disasters, func(k disaster) bool { return p.wants(k.name) })
}

func (p *plan) drawDisasters() {
	d := newDice(p.seed, 71)
	var choice []disaster
	for _, k := range disasters {
		if p.wants(k.name) || !p.wantsDisaster() {
			choice = append(choice, slices.Repeat([]disaster{k}, k.weight)...)
		}
	}
	for range pick(d, 1, 1, 2, 3) {
		p.disasters = append(p.disasters, pick(d, choice...))
	}
}

func (c *cluster) playDisasters() {
	if c.plan.disasters == nil {
		return
	}
	c.witness = &witness{run: c, ackedBy: map[string]*history{}, conns: map[*machine]*grpc.ClientConn{}}
	a := &aftermath{cluster: c, witness: c.witness, dice: newDice(c.plan.seed, 72), agentsFind: true}
	a.current = a.history(c.firstCluster)
	a.current.learn(a.readAll(c.members()[0]))
	for _, m := range c.machines {
		a.admit(m)
	}
	for _, k := range c.plan.disasters {
		c.logf("DISASTER %s", k.name)
		a.regroup(k.play(a))
		a.checkAgents()
		a.agentsFind = false // they may not yet know the new members
	}
}

// admit starts the machine's clients, and lets its member refuse to start after a recovery.
func (a *aftermath) admit(m *machine) {
	m.excuse(func(err error) bool {
		return errors.Is(err, daemon.ErrConfig) && strings.Contains(err.Error(), "recover")
	})
	a.attend(m, a.dice)
}

// require ends the run, and does not return, if there is an error.
func (a *aftermath) require(rule string, err error, format string, args ...any) {
	if err != nil {
		a.failf(rule, "%s: %v", fmt.Sprintf(format, args...), err)
		select {}
	}
}

// insist repeats a step for as long as a storm and the recovery from it may take.
func (a *aftermath) insist(rule, step string, try func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute+2*a.recovery())
	defer cancel()
	a.require(rule, eventually(ctx, 40*time.Second, try), "%s", step)
}

// storm runs a step at some moment of a short episode.
func (a *aftermath) storm(step func()) {
	p := *a.plan
	p.kinds = shuffled(a.dice, slices.Concat(processFaults, networkFaults, messageFaults, diskFaults))[:4]
	length, over, count := a.duration(p.timeout, 8*p.timeout), make(chan struct{}), pick(a.dice, 0, 2, 4, 8)
	var all sync.WaitGroup
	for range count {
		a.faults++
		if f := p.drawFault(a.dice, 2000+a.faults, length, 0.5); !p.leftOut[f.number] {
			a.report.Faults = append(a.report.Faults, f.String())
			all.Go(func() { a.inject(f, over) })
		}
	}
	if count > 0 {
		all.Go(func() {
			time.Sleep(length)
			close(over)
		})
	}
	time.Sleep(a.duration(length/20, length))
	step()
	all.Wait()
}

// settle waits until machines run, and connections that hang have timed out.
func (a *aftermath) settle() { time.Sleep(5*time.Second + 10*a.plan.timeout) }

// crash ends cleatd on machines, and keeps it down.
func (a *aftermath) crash(machines ...*machine) (restart func()) {
	return each(machines, func(m *machine) func() { return down(m, pick(a.dice, m.kill, m.PowerOff)) })
}

// halt is crash, or a clean stop.
func (a *aftermath) halt(m *machine) (restart func()) {
	restart = down(m, pick(a.dice, m.kill, m.PowerOff, m.terminate))
	<-m.process.Done()
	return restart
}

// except returns the members but some.
func (a *aftermath) except(some ...*machine) []*machine {
	return slices.DeleteFunc(a.members(), func(m *machine) bool { return slices.Contains(some, m) })
}

func (a *aftermath) status(ctx context.Context, m *machine) (*admin.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	return admin.NewAdminClient(a.conn(m)).Status(ctx, new(admin.StatusRequest))
}

// readAll makes a linearizable read of all keys.
func (a *aftermath) readAll(m *machine) (r *pb.RangeResponse) {
	a.insist(ruleProcedure, fmt.Sprint("a read at ", m), func(ctx context.Context) (err error) {
		r, err = pb.NewKVClient(a.conn(m)).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
		return errors.Join(err, m.refused)
	})
	return r
}

func (h *history) learn(r *pb.RangeResponse) {
	for _, kv := range r.Kvs {
		if kv.Lease == 0 && h.writes[string(kv.Key)] == nil {
			h.writes[string(kv.Key)] = kv
		}
	}
}

// found makes the machine's cluster the current one. That must have all writes of its
// predecessor up to a revision, and up to the last one that it has.
func (a *aftermath) found(m *machine, promised int64) *pb.RangeResponse {
	r := a.readAll(m)
	m.role, a.former, a.current = voter, a.current, a.history(r.Header.ClusterId)
	if a.current == a.former {
		a.require(ruleProcedure, errors.New("it has the old ID"), "the cluster of %s", m)
	}
	inherited := r.Kvs[:0:0]
	for _, kv := range r.Kvs {
		if by := a.ackedBy[string(kv.Key)]; by != a.current {
			if inherited = append(inherited, kv); by != nil {
				promised = max(promised, kv.ModRevision)
			}
		}
	}
	a.require(ruleInherits, a.compare(inherited, a.former, "", 0, promised), "%s on %s, up to revision %d", a.current, m, promised)
	if a.former.findAll(r.Kvs, "", 0, math.MaxInt64) != nil {
		a.reach(stateWritesLost)
	}
	a.current.learn(r)
	if a.former.silent != 0 {
		a.awaitAgents()
	}
	return r
}

// awaitAgents requires that clients go on through agents that can find the new cluster.
func (a *aftermath) awaitAgents() {
	for _, m := range a.machines {
		if m.role != agent || !a.agentsFind {
			continue
		}
		a.insist(ruleOneHistory, fmt.Sprint("the clients of ", m), func(context.Context) error {
			h, err := a.put(m)
			if err == nil && (h != a.current || !a.follows(m, h)) {
				err = fmt.Errorf("%s responds, and the watcher has no event of %s", h, a.current)
			}
			a.readCached(m, h)
			return err
		})
	}
}

// checkWrites requires that a member of the current cluster has all its writes.
func (a *aftermath) checkWrites(m *machine) {
	var acked int64
	for _, kv := range a.current.writes {
		acked = max(acked, kv.ModRevision)
	}
	a.require(ruleAcked, a.compare(a.readAll(m).Kvs, a.current, "", 0, acked), "%s", m)
}

// noteSilence records that no member of the current cluster runs any more.
func (a *aftermath) noteSilence() { a.current.silent = host.Now() }
