// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/test/simulation/internal/consensus"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// rounds is the core of a storm. Each round partitions the members anew, elects a leader,
// writes, reads and truncates logs. It waits for no timeout, so logs diverge, fall behind
// and get replaced within milliseconds.
type rounds struct {
	dice
	cluster *cluster
	pace    time.Duration // roughly, between two steps
	over    <-chan struct{}

	order     []*machine // the first ones are cut off; it often stays, so that they fall far behind
	absent    []*machine // learners that are always cut off
	installed *machine   // a voter that has installed a checkpoint, and not campaigned since; or nil

	far   []*machine // the side of the partition without the leader
	total bool       // otherwise votes, heartbeats and calls pass
	held  []heldRequest
}

// heldRequest waits until the partition lets it pass.
type heldRequest struct {
	from    *machine
	request consensus.Exchange
	release chan struct{}
}

// allMessages returns the chances of a fault that sees every request.
func allMessages() map[consensus.Kind]float64 {
	all := map[consensus.Kind]float64{}
	for k := consensus.Heartbeat; k <= consensus.Call; k++ {
		all[k] = 1
	}
	return all
}

func (r *rounds) run() {
	all := allMessages()
	defer r.cluster.addMessageFault(&messageFault{direction: requests, chances: all, dice: r.dice, hit: r.hold})()
	defer r.cluster.addMessageFault(&messageFault{direction: responses, chances: all, dice: r.dice, hit: r.noteResponse})()
	defer r.partition(nil, false)
	if !r.oneIn(3) {
		r.absent = slices.DeleteFunc(r.cluster.members(), func(m *machine) bool { return m.role != learner })
	}
	if !r.oneIn(3) {
		go r.electAt(pick(r.dice, installed, installed, installed, shortens, receives, persists, overwrites))
	}
	for sleep(0, r.over) {
		switch {
		case r.cluster.awaits(lingers):
			r.outliveSuccessor()
		case r.installed != nil && !r.oneIn(3):
			r.leadAll(r.installed)
		case r.oneIn(3):
			r.leadMinority()
		default:
			r.leadMajority()
		}
		r.read()
		r.trim()
		r.pause()
	}
}

func (r *rounds) pause() { sleep(r.duration(r.pace/8, 3*r.pace), r.over) }

// await waits for the result of a step, but not always, and not for long. Without it most
// rounds would only undo each other.
func (r *rounds) await(done func() bool) {
	for left := pick(r.dice, 1, 20, 20, 20, 20, 20); left > 0 && !done() && sleep(r.pace/2, r.over); left-- {
	}
}

// leadMajority cuts off as many members as a leader can spare, or none.
func (r *rounds) leadMajority() {
	if r.order == nil || r.oneIn(2) {
		r.order = shuffled(r.dice, r.cluster.members())
	}
	leads, stuck := r.cluster.newestLeader(), len(r.minority(r.far)) < len(r.far)
	deposes := r.oneIn(3) || stuck && !r.oneIn(4)
	for at, m := range r.order {
		if m.running() == nil || m == leads && deposes {
			r.order[0], r.order[at] = m, r.order[0]
		}
	}
	var far []*machine
	if deposes || r.oneIn(2) {
		far = r.minority(r.order)
	}
	r.partition(slices.Concat(far, r.absent), r.oneIn(3))
	if leads == nil || slices.Contains(r.far, leads) || r.oneIn(8) {
		leads = r.candidate(r.far)
		r.elect(leads, r.rival())
	}
	r.await(r.write(pick(r.dice, leads, leads, leads, pick(r.dice, r.order...))))
}

// leadAll lets a member lead that has just installed a checkpoint, and so has the shortest
// log. All others must then catch up with it. If one does not, the rounds stand still, so
// that the cause remains for the test of liveness.
func (r *rounds) leadAll(m *machine) {
	r.installed = nil
	r.partition(slices.DeleteFunc(slices.Clone(r.far), func(o *machine) bool { return o == m || o == r.cluster.newestLeader() }), false)
	r.await(func() bool { return !r.lags(m) })
	r.pause()
	r.elect(m, nil)
	r.partition(nil, false)
	for r.cluster.newestLeader() == m && slices.ContainsFunc(r.cluster.members(), r.lags) && sleep(r.pace, r.over) {
	}
}

// lags reports whether a running member lacks committed entries of the leader.
func (r *rounds) lags(m *machine) bool {
	leads, follows := r.cluster.newestLeader(), m.running()
	return leads != nil && follows != nil && follows.node.Status().Commit < leads.member.node.Status().Commit
}

// leadMinority lets a leader reach too few members to commit. Each of its terms makes its
// log longer.
func (r *rounds) leadMinority() {
	m, terms := r.cluster.newestLeader(), pick(r.dice, 0, 0, 0, 0, 1, 4, 5, 6)
	if m == nil || terms > 0 && r.oneIn(3) {
		m = r.candidate(nil)
	}
	if m == nil {
		return
	}
	others := slices.DeleteFunc(shuffled(r.dice, r.cluster.members()), func(o *machine) bool { return o == m })
	near := r.minority(slices.Concat([]*machine{m}, others))
	r.partition(slices.DeleteFunc(others, func(o *machine) bool { return slices.Contains(near, o) && !slices.Contains(r.absent, o) }), false)
	overtaken := terms > 1 || !r.oneIn(3)
	if overtaken && terms == 0 {
		defer r.delayLogStore(m)()
	}
	r.write(m)
	for range terms {
		r.pause()
		r.elect(m, r.rival())
	}
	if overtaken {
		r.overtake(m, terms > 1 && !r.oneIn(8) || r.oneIn(3))
	}
}

// delayLogStore makes a member's log store late at random places. Its work then meets the
// next leader's entries.
func (r *rounds) delayLogStore(m *machine) (heal func()) {
	m.logf("STORM delays the log store")
	return m.delay(host.Delays{Salt: r.Uint64(), OneIn: 4, Chance: 1, Longest: 500 * r.pace, Packages: []string{"github.com/hashicorp/raft-wal.", module + "raft/logstore"}})
}

// overtake lets the others commit without a leader, which then returns with entries that
// must be replaced. That takes a checkpoint if its successor has truncated the log.
func (r *rounds) overtake(m *machine, truncates bool) {
	r.partition(append(slices.Clone(r.absent), m), false)
	next := r.candidate(r.far)
	r.elect(next, nil)
	r.await(r.write(next))
	if next != nil && truncates {
		next.trimLog()
		r.pause()
	}
	if r.oneIn(2) {
		m.trimLog()
	}
	r.partition(r.absent, false)
	r.await(func() bool { return !r.lags(m) })
}

// lingers is the moment at which a deposed leader has not heard of a successor that has committed.
const lingers event = "unnoticed succession"

// outliveSuccessor replaces a leader without its knowledge, while a follower needs its log or
// a checkpoint. The follower gets that from the successor.
func (r *rounds) outliveSuccessor() {
	old := r.cluster.newestLeader()
	behind := r.minority(allBut(shuffled(r.dice, r.cluster.members()), append(slices.Clone(r.absent), old)...))
	if old == nil || len(behind) == 0 {
		r.leadMajority()
		return
	}
	r.partition(slices.Concat(behind, r.absent), false)
	for range 3 {
		r.await(r.write(old))
	}
	if !r.oneIn(6) {
		old.trimLog()
	}
	r.pause()
	r.partition(append(slices.Clone(r.absent), old), true)
	next := r.candidate(slices.Concat(r.far, behind))
	r.elect(next, nil)
	r.await(r.write(next))
	r.await(func() bool { return !slices.ContainsFunc(behind, r.lags) })
	if m := old.running(); m != nil && m.leads > 0 && next != nil && r.cluster.newestLeader() == next {
		old.logf("STORM leaves it deposed")
		r.cluster.emit(old, lingers)
	}
}

// minority returns the longest prefix of machines that leaves a majority of the voters.
func (r *rounds) minority(machines []*machine) []*machine {
	spare := (r.cluster.plan.voters - 1) / 2
	for n, m := range machines {
		if m.role == voter {
			spare--
			if spare < 0 {
				return machines[:n]
			}
		}
	}
	return machines
}

func (r *rounds) partition(far []*machine, total bool) {
	r.cluster.logf("STORM cuts off %v, totally: %t", far, total)
	r.far, r.total = far, total
	r.held = slices.DeleteFunc(r.held, func(h heldRequest) bool {
		passes := r.passes(h.from, h.request)
		if passes {
			close(h.release)
		}
		return passes
	})
}

func (r *rounds) passes(from *machine, e consensus.Exchange) bool {
	if !r.total && (e.Kind == consensus.Heartbeat || e.Kind == consensus.Election || e.Kind == consensus.Call) {
		return true
	}
	return slices.Contains(r.far, from) == slices.ContainsFunc(r.far, func(m *machine) bool { return m.member != nil && m.member.id == e.To })
}

func (r *rounds) hold(from *machine, e consensus.Exchange) consensus.Fate {
	if r.passes(from, e) {
		return consensus.Fate{}
	}
	if r.oneIn(3) {
		return consensus.Fate{Lost: true}
	}
	h := heldRequest{from, e, make(chan struct{})}
	r.held = append(r.held, h)
	return consensus.Fate{Held: h.release, Lost: r.oneIn(2)}
}

// noteReply finds the voters that have installed a checkpoint. Most get it again, as from a
// sender that has stalled, and no order to install it follows.
func (r *rounds) noteResponse(from *machine, e consensus.Exchange) consensus.Fate {
	m := from.running()
	if e.Kind != consensus.Installation || from.role != voter || m == nil {
		return consensus.Fate{}
	}
	r.installed = from
	if sender, data := m.observer.LastCheckpoint(); data != nil && !r.oneIn(4) {
		from.logf("STORM repeats the checkpoint")
		m.process.Go(func() { _ = m.node.ReceiveCheckpoint(context.Background(), sender, bytes.NewReader(data)) }) // it may refuse
	}
	return consensus.Fate{}
}

// voters returns the running members that are voters by their own logs.
func (r *rounds) voters() (voters []*member) {
	for _, m := range shuffled(r.dice, r.cluster.members()) {
		if v := m.running(); v != nil && slices.Contains(v.voters(), v.id) {
			voters = append(voters, v)
		}
	}
	return voters
}

// candidate returns a voter that will probably win, or nil.
func (r *rounds) candidate(except []*machine) *machine {
	voters := r.voters()
	for _, v := range voters {
		votes := slices.DeleteFunc(slices.Clone(voters), func(o *member) bool { return !v.observer.HasLogOf(o.observer) })
		if !slices.Contains(except, v.machine) && (2*len(votes) > len(v.voters()) || r.oneIn(4)) {
			return v.machine
		}
	}
	return nil
}

// rival returns a member that will probably lose an election, or nil.
func (r *rounds) rival() *machine {
	behind := r.cluster.furthestBehind()
	return pick(r.dice, nil, nil, behind, behind, pick(r.dice, r.cluster.members()...))
}

// elect makes voters campaign, as a late order of a former leader does. Both may be nil.
func (r *rounds) elect(m, rival *machine) {
	for _, v := range r.voters() {
		if v.machine == m || v.machine == rival {
			v.machine.logf("STORM election")
			v.observer.Campaign()
		}
	}
	sleep(r.pace/2, r.over)
	r.await(func() bool { return m == nil || r.cluster.newestLeader() == m })
}

// electAt makes each member that reaches an event campaign, while the rest of its work as a
// follower is late. It then leads before that work is finished.
func (r *rounds) electAt(e event) {
	for {
		m := r.cluster.await(trigger{event: e, count: 1}, r.over)
		if m == nil {
			return
		}
		m.logf("STORM delays what follows: %s", e)
		heal := m.delay(host.Delays{
			OneIn: 1, Chance: pick(r.dice, 0.3, 0.6), Longest: 500 * r.pace, Packages: []string{module + "raft"},
			Callers: []string{module + "raft/internal/transport.(*Transport).Handle", module + "raft.(*snapshotter)"},
		})
		r.pause()
		r.elect(m, nil)
		r.pause()
		heal()
	}
}

// write adds up to a segment to the log, and nothing to the state. The machine may be nil.
func (r *rounds) write(m *machine) (done func() bool) {
	p, size := r.cluster.plan, 0
	if !p.space.tight() {
		size = pick(r.dice, 0, r.IntN(p.sizes.segment), p.sizes.segment, p.sizes.segment)
	}
	returned := m == nil
	if m != nil {
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), p.timeout/4)
			defer cancel()
			key := append([]byte(healthKey), make([]byte, size)...)
			_, _ = pb.NewKVClient(r.cluster.probes[m]).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key}) // it may fail
			returned = true
		}()
	}
	return func() bool { return returned }
}

// read asks a member for a read index, above all one that may not know the new leader.
func (r *rounds) read() {
	m := pick(r.dice, append(slices.Clone(r.far), pick(r.dice, r.cluster.members()...))...).running()
	if m == nil {
		return
	}
	m.process.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), r.cluster.plan.timeout/4)
		defer cancel()
		m.observer.CheckRead(func() error { return m.node.AwaitReadIndex(ctx) })
	})
}

// trim truncates the logs of all members, of some, or of none.
func (r *rounds) trim() {
	share := pick(r.dice, 0, 0.5, 1)
	for _, m := range r.cluster.members() {
		if r.Float64() < share {
			m.trimLog()
		}
	}
}
