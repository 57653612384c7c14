// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A stray is a machine that claims to be a member which it is not: it has an old image of
// that member's disk, or only its name. Cleat tells them apart by what members remember of
// each other, in memory. So an episode with strays begins with a quiet time, in which all
// hear from each other.
var (
	oldImageFault = &kind{"old image", 0.6, startOldImage}
	namesakeFault = &kind{"namesake", 0.4, startNamesake}
)

// strayLife ends an old image before it gives up asking the others, and votes.
const strayLife = 20 * time.Second

// quiet is the end of the last quiet time.
type quiet struct {
	at        time.Duration
	moves     int
	witnesses []*member // all that ran during it
	imaged    []uint64  // the voters whose images are older
}

// prepareStrays takes the images that an episode needs, and lets them become outdated.
func (c *cluster) prepareStrays(e episode) {
	has := func(k *kind) bool { return slices.ContainsFunc(e.faults, func(f fault) bool { return f.kind == k }) }
	c.fleet.quiet = (quiet{})
	if !has(oldImageFault) && !has(namesakeFault) {
		return
	}
	q := quiet{moves: c.fleet.moves}
	for _, m := range c.members() {
		r := m.running()
		if r == nil {
			return
		}
		q.witnesses = append(q.witnesses, r)
	}
	for _, r := range q.witnesses {
		if r.machine.role == voter && has(oldImageFault) {
			q.imaged = append(q.imaged, r.id)
			r.takeImage(q.witnesses)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery())
	defer cancel()
	for range 2 { // the first may be in an image, uncommitted
		if c.members()[0].commit(ctx) != nil {
			return
		}
	}
	time.Sleep(5*time.Second + 10*c.plan.timeout) // connections that hang time out
	q.at = host.Now()
	c.fleet.quiet = q
}

// takeImage copies the data directory as a kill would leave it. An earlier image of the
// member stays while it knows another member: one that knows none has nobody to ask.
func (m *member) takeImage(all []*member) {
	var others []uint64
	for _, o := range all {
		if o != m {
			others = append(others, o.id)
		}
	}
	f := &m.machine.fleet
	if f.imaged != m.id || !slices.ContainsFunc(others, func(id uint64) bool { return slices.Contains(f.imageKnows, id) }) {
		f.image, f.imaged, f.imageKnows = readFiles(m.machine.path("data")), m.id, others
	}
}

// newStray returns a machine with the name and the settings of another. No client and no
// agent reaches it, no fault hits it, and only startOnce starts it.
func (c *cluster) newStray(like *machine) *machine {
	c.fleet.strays++
	s := &machine{
		Machine: host.NewMachine(fmt.Sprint("s", c.fleet.strays)), cluster: c, role: voter, holds: 1,
		settings: maps.Clone(like.settings), excuses: map[*excuse]bool{},
	}
	s.Address, s.fleet.stray, s.fleet.upgraded = c.newAddress(), true, true
	s.settings["name"], s.settings["listen-client"], s.settings["join"] = like.Name, "127.0.0.1:"+clientPort, c.joinList()
	delete(s.settings, "token-file")
	return s
}

func (m *machine) startOnce() {
	m.holds--
	m.start()
	m.holds++
}

// startOldImage starts a voter from an old image: in its place, or beside it. The process
// must exit before it votes, as long as the other members remember. It may acknowledge
// entries until then, so the member is replaced afterwards.
func startOldImage(i *injection) func() {
	c, q := i.cluster, i.cluster.fleet.quiet
	m := i.victim(func(m *machine) bool {
		return slices.Contains(q.imaged, m.member.id) && m.expendable() && len(q.witnessesOf(m)) > 0
	})
	if m == nil {
		return nothing
	}
	cluster, original := m.clusterID(), m.process
	m.condemn()
	c.consensus.LosePast(cluster, m.member.id)
	s, beside := c.newStray(m), i.oneIn(2)
	s.excuse(func(err error) bool { return says(err, "lacks entries") || says(err, "already runs") })
	// A later start of the original is younger than the stray, and may be the one that ends.
	m.excuse(func(err error) bool {
		return m.process != original && m.member != nil && !m.intact() && (says(err, "lacks entries") || says(err, "already runs"))
	})
	i.begin(m, func(j *job) {
		release := nothing
		if !beside {
			release = m.hold()
			m.PowerOff()
			s.Address, m.Address = m.Address, s.Address
		}
		j.outlast(s, q)
		if !beside {
			s.Address, m.Address = c.newAddress(), s.Address
			m.wipe()
			if c.consensus.Abandoned(cluster) && !c.fleet.ranTwice {
				c.failf(ruleOutdated, "%s has voted with an old image of %s", s, m)
			}
		} else {
			j.awaitRefusalOrRead()
		}
		release()
		j.replace(cluster)
	}).latent = true
	c.fleet.ranTwice = c.fleet.ranTwice || beside
	return nothing
}

// witnessesOf returns the other members, or nil if one of them has ended since.
func (q quiet) witnessesOf(m *machine) []*member {
	others := slices.DeleteFunc(slices.Clone(q.witnesses), func(w *member) bool { return w.machine == m })
	if slices.ContainsFunc(others, func(w *member) bool { return !w.process.Running() }) {
		return nil
	}
	return others
}

// outlast starts the stray on the image until it has refused it, or a witness has ended.
func (j *job) outlast(s *machine, q quiet) {
	for _, w := range q.witnessesOf(j.machine) {
		go func() {
			<-w.process.Done()
			s.kill()
		}()
	}
	defer s.PowerOff()
	j.until("the old image is refused", func() error {
		if len(q.witnessesOf(j.machine)) == 0 {
			return nil
		}
		s.writeData(j.fleet.image)
		s.startOnce()
		sleep(strayLife, s.process.Done())
		s.kill()
		switch {
		case errors.Is(s.process.Err(), daemon.ErrConfig):
			j.cluster.reach(stateImageRefused)
		case !j.cluster.fleet.rotates: // after a rotation of the CA, it may trust no member
			return fmt.Errorf("%s has run on it", s)
		}
		return nil
	})
}

// startNamesake starts an empty machine with the cluster token and a member's name. It
// may replace a member that has been silent for 30 election timeouts, so it stops before
// that, unless it has been told once that the member runs.
func startNamesake(i *injection) func() {
	c, q := i.cluster, i.cluster.fleet.quiet
	m := i.victim(func(m *machine) bool {
		return slices.ContainsFunc(q.witnesses, func(w *member) bool { return w.id == m.member.id })
	})
	end := q.at + time.Duration(30*float64(c.plan.timeout)/(1+c.plan.drift)) - 3*time.Second
	if m == nil || host.Now() >= end || c.fleet.moves != q.moves {
		return nothing
	}
	s, healed, refusals := c.newStray(m), make(chan struct{}), 0
	s.settings["cluster-token-file"] = clusterTokenFile
	c.fleet.namesakes++
	restart := nothing
	if !i.oneIn(4) {
		restart = down(m, pick(i.dice, m.kill, m.terminate))
	}
	i.begin(m, func(j *job) {
		for sleep(j.duration(time.Millisecond, 2*time.Second), healed) && (refusals > 0 || host.Now() < end) {
			s.startOnce()
			sleep(min(2*time.Second, max(end-host.Now(), time.Duration(refusals)*time.Second)), s.process.Done())
			refused := isRefusal(s.waitsFor())
			s.kill()
			if s.member != nil {
				c.failf(ruleEvicts, "%s has joined as %s", s, m)
			}
			if refused {
				refusals++
				c.reach(stateNamesake)
			}
		}
		s.PowerOff()
		c.fleet.namesakes--
	})
	return together(restart, func() { close(healed) })
}
