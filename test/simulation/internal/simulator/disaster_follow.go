// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const (
	ruleFollows     = "a second site has the keys of the first"
	ruleSiteWatcher = "a second site's watchers get every event, unless the first has compacted it"
	ruleKeepsCopy   = "a second site does not follow a cluster that has lost writes"
)

// secondSite is a cluster of one that follows the current one.
type secondSite struct {
	*aftermath
	site    *machine
	first   []*machine
	command []string
	stop    context.CancelFunc // ends cleatctl follow
	exit    error              // its last one
}

// moveToSecondSite lets a new cluster follow the current one and take over: behind a
// fence, which loses no write, or by force after the first has lost its members or writes.
func (a *aftermath) moveToSecondSite() {
	s := &secondSite{aftermath: a, first: a.members()}
	a.insist(ruleProcedure, "the follower's certificate", func(ctx context.Context) (err error) {
		s.command, err = a.followCommand(ctx)
		return err
	})
	a.request("a delete", a.deleteScratch) // an earlier disaster may have left more than an event cache holds
	a.overwriteScratch(4, 10)
	resume := a.hush() // only an empty cluster can follow
	site, start := a.takeMachine()
	site.empty()
	s.site, site.role, a.agentsFind = site, voter, false // it has a CA of its own
	start()
	a.insist(ruleProcedure, "the founding of the second site", func(context.Context) error {
		return site.found(&admin.InitRequest{SecondSite: true, ForceNewCluster: true}) // it has the first site's backup targets
	})
	a.storm(s.follow)
	for _, event := range shuffled(a.dice, []func(){s.compactUnseen, s.compactBehindWatchers, s.changeUsers, s.revokeUnseen}) {
		s.awaitSite()
		event()
	}
	s.awaitSite()
	resume()
	switch vary(a.disaster, "end", "fence", "fence", "loss", "old images") {
	case "fence":
		s.handOver()
	case "old images":
		s.loseWrites()
		fallthrough
	case "loss":
		if a.has("a lag", 2, 3) {
			s.stop()
			a.write(1 + a.IntN(3))
		}
		a.storm(func() { a.lost = append(a.lost, a.crash(s.first...)) })
		promised := site.served.revision
		s.takeOver([]string{"follow", "--take-over", "--force"})
		a.found(site, promised)
	}
	a.regroup(site)
}

// followCommand issues a certificate, and returns the command that follows all members.
func (c *cluster) followCommand(ctx context.Context) ([]string, error) {
	dir := c.newDir()
	_, err := c.administer(ctx, "cert", "issue", "root", "--force", "--out", dir)
	var from []string
	for _, m := range c.members() {
		from = append(from, "https://"+m.address(clientPort))
	}
	return []string{
		"follow", "--from", strings.Join(from, ","),
		"--cacert", filepath.Join(dir, "ca.crt"), "--cert", filepath.Join(dir, "root.crt"), "--key", filepath.Join(dir, "root.key"),
	}, err
}

// follow starts cleatctl follow as a service.
func (s *secondSite) follow() {
	ctx, stop := context.WithCancel(context.Background())
	s.stop = stop
	go func() {
		for ; ctx.Err() == nil; time.Sleep(restartDelay) {
			_, s.exit = s.site.cleatctl(ctx, s.command...)
		}
	}()
}

// interrupt stops cleatctl follow while something happens.
func (s *secondSite) interrupt(meanwhile func()) {
	s.stop()
	time.Sleep(10 * time.Millisecond) // its last request is applied
	meanwhile()
	s.follow()
}

// awaitSite returns the revision of the first site once the second has the same keys.
func (s *secondSite) awaitSite() (revision int64) {
	s.insist(ruleFollows, "the second site", func(context.Context) error {
		want, got := s.readAll(s.first[0]), s.readAll(s.site)
		revision = want.Header.Revision
		if got.Header.Revision != revision {
			return fmt.Errorf("it has revision %d; want %d", got.Header.Revision, revision)
		}
		if !slices.EqualFunc(got.Kvs, want.Kvs, func(a, b *mvccpb.KeyValue) bool { return proto.Equal(a, b) }) {
			s.require(ruleFollows, errors.New("its keys differ"), "the second site at revision %d", revision)
		}
		return nil
	})
	return revision
}

// change overwrites, deletes and adds keys at the first site, and returns its revision.
func (s *secondSite) change() int64 {
	s.overwriteScratch(3, 10)
	s.request("a delete", s.deleteScratch)
	s.overwriteScratch(1, 10)
	s.write(1 + s.IntN(2))
	return s.readAll(s.first[0]).Header.Revision
}

// compactUnseen compacts changes before the second site has them.
func (s *secondSite) compactUnseen() {
	s.watchAcross(true, func() { s.interrupt(func() { s.compact(s.change() - s.Int64N(3)) }) })
}

// compactBehindWatchers compacts changes that the second site has, but whose events its
// goroutines are late to deliver. They are too few to leave its memory.
func (s *secondSite) compactBehindWatchers() {
	s.settle()
	s.watchAcross(false, func() {
		defer s.site.process.Delay(host.Delays{OneIn: 1, Chance: 1, Longest: 10 * time.Second, Packages: []string{module + "watch"}})()
		s.change()
		revision := s.awaitSite()
		s.interrupt(func() { s.compact(revision) }) // its start compares the compactions
		time.Sleep(100 * time.Millisecond)
	})
}

// changeUsers makes the second site load a snapshot.
func (s *secondSite) changeUsers() {
	s.watchAcross(false, func() {
		s.interrupt(func() {
			s.changeRules()
			s.change()
		})
	})
}

// revokeUnseen revokes a lease before the second site has the deletion of its key. A take-over
// may follow any entry with which the site catches up, so it is read after each.
func (s *secondSite) revokeUnseen() {
	if s.plan.oldFormat != 0 { // an old format may remove the lease first
		return
	}
	revoke := s.leaseScratch()
	s.awaitSite()
	s.interrupt(revoke)
	defer s.site.Disk.Inject(host.DiskFault{Slow: 10 * time.Millisecond})()
	for over := after(300 * time.Millisecond); s.awaitFrom(proposes, over, s.site); {
		s.readAll(s.site)
	}
}

// watchAcross watches all keys of the second site while something happens. Each revision has
// an event, so a gap shows at once.
func (s *secondSite) watchAcross(mayCancel bool, event func()) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	stream, err := openWatch(ctx, s.conn(s.site), &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	var r *pb.WatchResponse
	if err == nil {
		r, err = stream.Recv()
	}
	time.Sleep(time.Millisecond)
	event()
	for last, want := r.GetHeader().GetRevision(), s.awaitSite(); err == nil && last < want; {
		r, err = stream.Recv()
		if r.GetCanceled() {
			if !mayCancel {
				s.require(ruleSiteWatcher, fmt.Errorf("it is canceled at revision %d", r.CompactRevision), "a watcher that has revision %d", last)
			}
			s.reach(stateSiteCanceled)
			return
		}
		for _, e := range r.GetEvents() {
			if e.Kv.ModRevision != last && e.Kv.ModRevision != last+1 {
				s.require(ruleSiteWatcher, fmt.Errorf("it gets revision %d", e.Kv.ModRevision), "a watcher that has revision %d", last)
			}
			last = e.Kv.ModRevision
		}
	}
	s.require(ruleSiteWatcher, ctx.Err(), "a watcher of %s", s.site) // other errors come from the end of a storm
}

// loseWrites returns the first site to old images. The second keeps the last copy of the
// lost writes, also once the first has passed its revision.
func (s *secondSite) loseWrites() {
	followed, early := s.current, s.oneIn(2)
	s.rollBack(s.first, func() {
		s.awaitSite()
		if !early {
			s.stop()
		}
	})
	if !early {
		s.follow()
	}
	s.insist(ruleKeepsCopy, "cleatctl follow", func(context.Context) error {
		if !says(s.exit, "last copy") {
			return fmt.Errorf("it runs, and has last exited with %v", s.exit)
		}
		return nil
	})
	s.current = followed
}

func (s *secondSite) takeOver(command []string) {
	s.storm(func() {
		s.stop()
		s.insist(ruleProcedure, "the take-over", func(ctx context.Context) error {
			_, err := s.site.cleatctl(ctx, command...)
			return unlessSays(err, "follows no other") // an earlier attempt has succeeded
		})
	})
}
