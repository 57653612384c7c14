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
// Each takes a healthy cluster to another healthy one, some under ordinary faults:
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
	stateSiteCanceled    = "a second site cancels a watcher that would miss events"
	stateDiscarded       = "an old member joins the new cluster and keeps its data"
	stateWatcherCanceled = "an agent cancels a watcher of a lost cluster"
)

var disasterStates = []string{
	stateRecovered, stateOlderLog, stateWritesLost, stateSuperseded, stateRestoreRepeated, stateSalvaged, stateTakenOver,
	stateSiteCanceled, stateDiscarded, stateWatcherCanceled, stateChainRestored, stateRestoredTwice, stateCacheDropped,
	stateWatcherMoved, stateTokenLost, stateMissedFence,
}

// aftermath is the operator of the disasters.
type aftermath struct {
	*cluster
	*witness
	dice
	disaster
	next            shape // of the cluster after this disaster
	current, former *history
	kept            int64 // about the last revision of the former cluster that the current one has
	informer        informer
	holder          holder
	lost            []func()      // each brings back members of the former cluster
	idle            []idleMachine // the last one has left most recently
	faults          int           // drawn so far
	calmAt          time.Duration // from then on no fault has an effect
	agentsFind      bool          // the agents know the address and the CA of the next founder
	installation    []files       // the steps of one, not yet checked
}

func (c *cluster) playDisasters() {
	if c.plan.disasters == nil {
		return
	}
	c.witness = &witness{
		run: c, ackedBy: map[string]*history{}, meanings: map[int64]meaning{}, conns: map[*machine]*grpc.ClientConn{},
	}
	a := &aftermath{cluster: c, witness: c.witness, dice: newDice(c.plan.seed, 72), agentsFind: c.fleet.moves == 0}
	if len(c.report.Faults) > 0 {
		a.noteFaults()
	}
	a.current = a.history(c.firstCluster)
	a.revokeLeases()
	a.current.learn(a.readAll(c.members()[0]).Kvs)
	a.logInAgain(c.members()[0])
	for _, m := range c.machines {
		a.admit(m)
	}
	a.startApplications()
	go a.copyInstallation()
	for i, d := range c.plan.disasters {
		a.disaster, a.next = d, (shape{2, 0})
		if i+1 < len(c.plan.disasters) {
			a.next = c.plan.disasters[i+1].shape
		}
		c.logf("DISASTER %s of %v", d.name, c.members())
		a.awaitAgents()
		d.play(a)
		a.checkInformer()
		a.checkInstallation()
		a.checkSightings()
	}
	a.awaitAgents()
	a.checkSightings()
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

// storm runs a step, in some disasters at some moment of a short episode.
func (a *aftermath) storm(step func()) {
	if !a.hasStorms() || a.oneIn(4) {
		step()
		return
	}
	p := *a.plan
	p.kinds = shuffled(a.dice, slices.Concat(processFaults, networkFaults, messageFaults, diskFaults))[:4]
	length, over := a.duration(p.timeout, 4*p.timeout), make(chan struct{})
	var all sync.WaitGroup
	for range pick(a.dice, 2, 4, 8) {
		a.faults++
		if f := p.drawFault(a.dice, 2000+a.faults, length, 0.5); !p.leftOut[f.number] {
			a.report.Faults = append(a.report.Faults, f.String())
			all.Go(func() { a.inject(f, over) })
		}
	}
	all.Go(func() {
		time.Sleep(length)
		close(over)
	})
	time.Sleep(a.duration(length/20, length))
	step()
	all.Wait()
	a.noteFaults()
}

func (a *aftermath) hasStorms() bool { return a.has("storms", 1, 3) }

// noteFaults is called when faults have been healed.
func (a *aftermath) noteFaults() { a.calmAt = host.Now() + 5*time.Second + 10*a.plan.timeout }

// settle waits until machines run, and connections that hang have timed out.
func (a *aftermath) settle() { time.Sleep(a.calmAt - host.Now()) }

// crash ends cleatd on machines, and keeps it down.
func (a *aftermath) crash(machines ...*machine) (restart func()) {
	return each(machines, func(m *machine) func() { return down(m, pick(a.dice, m.kill, m.PowerOff, m.PowerOff)) })
}

// halt is crash, or a clean stop.
func (a *aftermath) halt(m *machine) (restart func()) {
	if a.oneIn(4) {
		return m.stopCleanly()
	}
	return a.crash(m)
}

func (m *machine) stopCleanly() (restart func()) {
	restart = down(m, m.terminate)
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

// found makes the machine's cluster the current one. That must have all writes of its
// predecessor up to a revision, and up to the last one that it has.
func (a *aftermath) found(m *machine, promised int64) *pb.RangeResponse {
	r := a.readAll(m)
	m.role, a.former, a.current = voter, a.current, a.history(r.Header.ClusterId)
	if a.current == a.former {
		a.require(ruleProcedure, errors.New("it has the old ID"), "the cluster of %s", m)
	}
	inherited := r.Kvs[:0:0]
	a.kept = 0
	for _, kv := range r.Kvs {
		if by := a.ackedBy[string(kv.Key)]; by != a.current {
			inherited, a.kept = append(inherited, kv), max(a.kept, kv.ModRevision)
			if by != nil {
				promised = max(promised, kv.ModRevision)
			}
		}
	}
	a.require(ruleInherits, a.compare(inherited, a.former, "", 0, promised), "%s on %s, up to revision %d", a.current, m, promised)
	if a.former.findAll(r.Kvs, "", 0, math.MaxInt64) != nil {
		a.reach(stateWritesLost)
	}
	a.current.learn(r.Kvs)
	a.checkAttached(m, r.Kvs)
	if a.current.id != a.former.id {
		a.moveApplications()
	}
	return r
}

// checkWrites requires that a member of the current cluster has all its writes.
func (a *aftermath) checkWrites(m *machine) {
	acked := a.current.revision()
	a.require(ruleAcked, a.compare(a.readAll(m).Kvs, a.current, "", 0, acked), "%s", m)
}
