// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A second site follows the cluster through all of its episodes. It reaches every member, also
// one that is cut off or has just lost its data. Its own faults are crashes and repairs of the
// machine on which cleatctl follow runs. disaster_follow.go has a site that takes over.
const (
	ruleKeepsFollowing = "cleatctl follow goes on while its source has one history"
	ruleSiteRules      = "the users and roles of a second site never go back"
	ruleSiteRevokes    = "a second site refuses the outside certificates that the first has revoked"

	stateSiteFollowed = "a second site follows through all episodes"
	stateSiteRepaired = "a member of a second site repairs itself"
)

var siteStates = []string{stateSiteFollowed, stateSiteRepaired}

// site is a cluster whose machines are not among those of the run.
type site struct {
	*machine // on which cleatctl follow runs
	dice
	founder *machine           // the only voter; another machine only if the site has a learner
	client  *grpc.ClientConn   // at the machine's port, with a certificate of the site's CA
	stop    context.CancelFunc // kills cleatctl follow; nil: it has not begun
	over    chan struct{}      // closed when its faults end
	exit    error              // the last one of cleatctl follow
}

// openSite starts the site, which begins to follow a little later. A learner is the cheapest
// member that can repair itself.
func (c *cluster) openSite() {
	if !c.plan.uses(withSite) {
		return
	}
	s := &site{dice: newDice(c.plan.seed, 82), founder: c.newSiteMachine("site1"), over: make(chan struct{})}
	c.site, s.machine = s, s.founder
	s.start()
	c.requireSoon(ruleForms, func() error { return s.found(&admin.InitRequest{SecondSite: true}) })
	dir := c.newDir()
	s.insist("cert", "issue", "root", "--force", "--out", dir)
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "root.crt"), filepath.Join(dir, "root.key"))
	must(err)
	if !s.oneIn(3) {
		s.machine = c.newSiteMachine("site2")
		s.Disk.WriteFile("token", tokenPattern.FindString(s.insist("invite", "--learner")))
		s.settings["join"], s.settings["token-file"] = s.founder.address(peerPort), s.path("token")
		s.start()
	}
	s.client = s.connectWith(credential{Certificate: pair})
	go s.run()
}

func (c *cluster) newSiteMachine(name string) *machine {
	return &machine{
		Machine: host.NewMachine(name), cluster: c, role: voter, atSite: true, excuses: map[*excuse]bool{},
		settings: map[string]string{"auto-compaction-retention": "0", repairsPerDay: "100"}, fleet: machineFleet{upgraded: true},
	}
}

// insist repeats a command at the founder until it succeeds.
func (s *site) insist(args ...string) (output string) {
	s.cluster.requireSoon(ruleForms, func() (err error) {
		output, err = s.founder.command(args...)
		return err
	})
	return output
}

// run begins to follow, and injects the site's faults.
func (s *site) run() {
	if !sleep(s.duration(100*time.Millisecond, 10*time.Second), s.over) {
		return
	}
	s.follow()
	s.checkFirstLoad()
	for sleep(s.duration(3*time.Second, 40*time.Second), s.over) {
		if s.machine != s.founder && s.hasCaughtUp() {
			s.loseLog()
			continue
		}
		s.logf("it crashes")
		pick(s.dice, s.kill, s.PowerOff)()
	}
}

// follow starts cleatctl follow as a service, with a new certificate and the present addresses.
// A service that exits with code 0 is not started again.
func (s *site) follow() {
	if s.stop != nil {
		s.stop()
	}
	ctx, stop := context.WithCancel(context.Background())
	s.stop = stop
	go func() {
		c := s.cluster
		command, err := c.followCommand(ctx)
		for ; err == nil && ctx.Err() == nil; time.Sleep(restartDelay) {
			_, s.exit = s.cleatctl(ctx, command...)
			if (s.exit == nil || says(s.exit, "last copy")) && c.hasOneHistory() {
				c.failf(ruleKeepsFollowing, "it exits with %v", s.exit)
			}
		}
	}()
}

// checkFirstLoad reads at the site until it has data. A slow disk leaves time between the
// entries of the load.
func (s *site) checkFirstLoad() {
	defer s.founder.Disk.Inject(host.DiskFault{Slow: 5 * time.Millisecond})()
	s.client.Connect()
	for late := after(2 * time.Second); sleep(5*time.Millisecond, late); {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Millisecond)
		r, err := pb.NewKVClient(s.client).Range(ctx, &pb.RangeRequest{Key: []byte(healthKey), Serializable: true})
		cancel()
		if err != nil {
			continue
		}
		if r.Header.Revision == 1 {
			s.cluster.failf(ruleVouched, "the second site responds with revision 1 before its first load is complete")
		}
		return
	}
}

// hasCaughtUp reports whether the machine has a member with data, so that no repair is in flight.
func (s *site) hasCaughtUp() bool {
	r := s.running()
	return r != nil && s.ready && r.id != s.fleet.corruption.member && r.state.Source() != 0 && !r.node.Status().Replaying
}

// loseLog makes the learner repair itself. A partition keeps its successor empty for a while.
func (s *site) loseLog() {
	id, release := s.member.id, down(s.machine, s.kill)
	s.fleet.corruption = corruption{member: id}
	s.excuse(func(err error) bool { return s.member.id == id && says(err, "repair") })
	s.removeData([]string{"raft"})
	release()
	links := linksBetween([]*machine{s.machine}, []*machine{s.founder})
	heal := host.Inject(host.LinkFault{Links: links, Delay: 20 * time.Millisecond}) // it cannot catch up between two polls
	s.awaitAny(10*time.Second, func() bool { return s.member.id != id })
	heal = together(heal, cut(links))
	time.Sleep(s.duration(4*time.Second, 15*time.Second))
	heal()
	if s.awaitAny(30*time.Second, s.hasCaughtUp) {
		s.cluster.reach(stateSiteRepaired)
	}
}

// checkSiteRules is called when a member of the site applies entries. A restart replays the log,
// so it compares within one start.
func (m *member) checkSiteRules() {
	c, before, now := m.machine.cluster, m.rules, m.state.Rules()
	m.rules = now
	switch {
	case before == nil || !c.hasOneHistory():
	case now.Revision < before.Revision:
		c.failf(ruleSiteRules, "the auth revision falls from %d to %d", before.Revision, now.Revision)
	case now.Revision == before.Revision && before.Enabled && !now.Enabled: // only disabling raises the revision
		c.failf(ruleSiteRules, "authentication is off again at the auth revision %d", now.Revision)
	}
}

// closeSite requires that the site catches up with a healthy cluster, and switches it off.
func (c *cluster) closeSite() {
	s := c.site
	if s == nil {
		return
	}
	close(s.over)
	if s.stop == nil || c.fleet.moves > 0 || c.fleet.rotates || slices.Contains(c.plan.kinds, clockJumpFault) {
		s.follow() // its addresses or its certificate may be useless
	}
	if c.hasOneHistory() {
		s.checkCopy()
	}
	s.stop()
	for _, m := range []*machine{s.machine, s.founder} {
		m.holds++
		m.PowerOff()
	}
	_ = s.client.Close() // it fails only if it is closed
}

func (s *site) checkCopy() {
	c := s.cluster
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery()+2*time.Minute)
	defer cancel()
	if err := eventually(ctx, time.Minute, func(context.Context) error { return s.compare() }); err != nil {
		c.failf(ruleFollows, "%v; cleatctl follow has last exited with %v", err, s.exit)
	}
	for _, r := range c.revocations.acknowledged {
		if r.outside {
			c.requireSoon(ruleSiteRevokes, func() error { return s.checkRefused(r) })
		}
	}
	c.reach(stateSiteFollowed)
}

// compare returns an error unless the site has the keys, leases and rules of the leader.
func (s *site) compare() error {
	leads := s.cluster.leadership().machine
	if leads == nil || !s.hasCaughtUp() {
		return errors.New("a site does not serve")
	}
	own, source := s.member.state, leads.member.state
	if got, want := own.Store().Revision(), source.Store().Revision(); got != want {
		return fmt.Errorf("it has revision %d; want %d", got, want)
	}
	got, err := readState(own, 0)
	want, wantErr := readState(source, 0)
	same := got.Keys == want.Keys && got.AuthRevision == want.AuthRevision && slices.Equal(got.Leases, want.Leases)
	if !same || own.Rules().Enabled != source.Rules().Enabled {
		return fmt.Errorf("it has %+v; want %+v", got.Snapshot, want.Snapshot)
	}
	return errors.Join(err, wantErr)
}

// checkRefused tells a refusal from an outage by a certificate that is not revoked.
func (s *site) checkRefused(r *revocation) error {
	if err := s.tryCertificate(s.cluster.outside.issue("root")); err != nil {
		return fmt.Errorf("it refuses a valid certificate: %w", err)
	}
	if s.tryCertificate(r.credential) == nil {
		return fmt.Errorf("it accepts %s", r.file)
	}
	return nil
}
