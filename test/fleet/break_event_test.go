// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/test/witness"
)

// breakActions has the function of each event of a service. Each must succeed.
var breakActions = map[string]func(*service){
	"form": (*service).form,
	"grow": (*service).grow,
	"lag":  (*service).lag,
	"turn": (*service).turn,
	"mark": (*service).mark,

	"follow":   (*service).startSecondSite,
	"unfollow": (*service).unfollow,
	"followed": (*service).awaitFollowed,
	"refused":  (*service).awaitRefusal,

	"restore-chain":              func(s *service) { s.restoreChain(s.members[0]) },
	"restore-chain-elsewhere":    func(s *service) { s.restoreChain(s.newMachine()) },
	"restore-snapshot":           func(s *service) { s.restore(s.members[0], s.backup.snapshot) },
	"restore-snapshot-elsewhere": func(s *service) { s.restore(s.newMachine(), s.backup.snapshot) },
	"recover":                    (*service).recoverRunning,
	"recover-stopped":            (*service).recoverStopped,
	"force":                      (*service).force,
	"hand-over":                  (*service).handOver,
}

func (s *service) form() {
	m := s.newMachine()
	m.launch()
	m.found()
	s.serveBy(m)
}

// grow adds two members to a cluster of one.
func (s *service) grow() {
	founder := s.members[0]
	for range 2 {
		m := s.newMachine()
		m.settings = founder.settings
		s.eventually("machine "+m.label+" joins", func() error {
			line, err := founder.ctl("invite")
			if err != nil {
				return err
			}
			return m.cleatd("join", append([]string{"--discard"}, strings.Fields(line)[2:]...)...)
		})
		m.launch()
		s.serveBy(append(s.members, m)...)
		s.eventually("all members vote", s.unsettled)
	}
}

func (s *service) last() *machine { return s.members[len(s.members)-1] }

// lag stops the last of three members, so that it misses the next writes.
func (s *service) lag() {
	s.last().awaitServing()
	s.last().stop()
}

// turn lets the holder take the lock a few times.
func (s *service) turn() {
	for range 3 {
		s.await("rule 6: the holder takes a turn", s.holder.Turn)
	}
}

// mark saves a snapshot, and waits until the continuous backup has the same revision.
func (s *service) mark() {
	m := s.members[0]
	s.backup = backup{snapshot: s.path("snapshot.db"), revision: m.revision()}
	s.eventually("a snapshot is saved", func() error {
		_, err := m.ctl("snapshot", "save", s.backup.snapshot)
		return err
	})
	s.eventually("the continuous backup has the revision", func() error {
		status, err := m.status()
		chains, _ := filepath.Glob(m.path(".backups/cleat-" + identityOf(m.dataDir()).Cluster + "-chain*"))
		if c := status.GetBackups().GetContinuous(); c.GetRevision() < s.backup.revision || len(chains) == 0 {
			return errors.Join(fmt.Errorf("it is at %v, in the chains %q", c, chains), err)
		}
		s.backup.chain = chains[len(chains)-1]
		return nil
	})
}

func (s *service) startSecondSite() {
	s.second = s.newMachine()
	s.second.launch()
	s.second.found("--second-site")
	s.eventually("the follower gets a certificate", func() error {
		_, err := s.members[0].ctl("cert", "issue", "root", "--out", s.path("follower"), "--force")
		return err
	})
	command := exec.Command(s.program("cleatctl"), append(s.followArgs(), "--retry")...)
	command.Env = append(os.Environ(), "XDG_CONFIG_HOME="+s.dir)
	s.follow = testprocess.Start(s.t, command)
	s.awaitFollowed()
}

func (s *service) followArgs() []string {
	args := []string{"--socket", s.second.path(".sock"), "--cacert", s.path("follower/ca.crt"),
		"--cert", s.path("follower/root.crt"), "--key", s.path("follower/root.key"), "follow"}
	for _, m := range s.members {
		args = append(args, "--from", "https://"+m.host+clientPort)
	}
	return args
}

func (s *service) unfollow() {
	if s.follow != nil {
		s.follow.Stop()
		s.checkPanic("follow", s.follow.String())
		s.follow = nil
	}
}

// awaitFollowed waits until the second site has all writes.
func (s *service) awaitFollowed() {
	want := s.members[0].revision()
	s.eventually("the second site has caught up", func() error {
		if s.follow.HasExited() {
			s.t.Fatalf("follow has exited: %s", s.follow)
		}
		status, err := s.second.status()
		if status.GetDatabase().GetSourceLag() == nil {
			return errors.Join(errors.New("its first load is not complete"), err)
		}
		if got := s.second.revision(); got < want {
			return fmt.Errorf("it is at revision %d of %d", got, want)
		}
		return nil
	})
}

// awaitRefusal waits until follow gives up a first site that has lost what the second has.
func (s *service) awaitRefusal() {
	code := s.follow.AwaitExit(s.t)
	if here, source := s.second.revision(), s.members[0].revision(); code == 0 || here >= source {
		s.t.Fatalf("rule 6: follow exits with code %d, at revision %d of %d: %s", code, here, source, s.follow)
	}
}

func (s *service) killMembers() {
	for _, m := range s.members {
		m.kill()
	}
}

func (s *service) restoreChain(m *machine) {
	s.restore(m, s.backup.chain, "--at", fmt.Sprint(s.backup.revision))
}

// restore kills the members, and replaces them by a cluster on one machine.
func (s *service) restore(m *machine, args ...string) {
	s.killMembers()
	s.must(m.cleatd("restore", append(args, "--discard")...))
	m.launch()
	s.serveBy(m)
}

// recoverFlags accept the loss of writes that only the continuous backup has.
var recoverFlags = []string{"--force-new-cluster", "--ignore-newer-backup"}

// recoverRunning recovers the last member, on which the watcher may already wait.
func (s *service) recoverRunning() {
	m := s.loseAllButLast()
	m.launch()
	s.eventually("the survivor responds", func() error {
		_, err := m.status()
		return err
	})
	_, err := m.command("cleatctl", slices.Concat([]string{"--socket", m.path(".sock"), "recover"}, recoverFlags)...)
	s.must(err)
}

func (s *service) recoverStopped() {
	m := s.loseAllButLast()
	s.must(m.cleatd("recover", recoverFlags...))
	m.launch()
}

// loseAllButLast kills the members. The last one has all writes, unless it lags.
func (s *service) loseAllButLast() *machine {
	if s.last().runs() {
		s.last().awaitServing()
	}
	s.killMembers()
	s.serveBy(s.last())
	return s.last()
}

// force kills the members, and lets the second site take over with what it has.
func (s *service) force() {
	s.killMembers()
	s.unfollow()
	args := []string{"--socket", s.second.path(".sock"), "follow", "--take-over", "--force", "--yes"}
	_, err := s.second.command("cleatctl", args...)
	s.must(err)
	s.serveBy(s.second)
}

// handOver is a planned take-over. It checks rule 8 on each member of the first site, also on one
// that was down, and again after a restart of all. Then it kills them.
func (s *service) handOver() {
	s.unfollow()
	first := s.members
	bystanders := s.newBystanders()
	_, err := s.second.command("cleatctl", append(s.followArgs(), "--take-over")...)
	s.must(err)
	s.serveBy(s.second)
	s.await("rule 8: the holder still has its lock", s.holder.Write)
	s.checkHandedOver(first, bystanders)
	for _, m := range first {
		m.kill()
	}
	s.checkHandedOver(first, s.bystandersAt(first))
	for _, m := range first {
		m.kill()
	}
}

// newBystanders returns one for each member, with an open watch if the member runs.
func (s *service) newBystanders() []*witness.Bystander {
	bystanders := s.bystandersAt(s.members)
	for i, m := range s.members {
		if m.runs() {
			s.eventually("a watch is open", func() error { return bystanders[i].OpenWatch(s.t.Context()) })
		}
	}
	return bystanders
}

func (s *service) bystandersAt(members []*machine) (bystanders []*witness.Bystander) {
	for _, m := range members {
		conn, err := grpc.NewClient("unix://"+m.path(".sock"), grpc.WithTransportCredentials(insecure.NewCredentials()))
		s.must(err)
		s.t.Cleanup(func() { _ = conn.Close() }) // a bystander may have closed it
		bystanders = append(bystanders, witness.NewBystander(conn, s.holder.Lease()))
	}
	return bystanders
}

// checkHandedOver starts the members that are down, and asks the one that was down longest first.
func (s *service) checkHandedOver(members []*machine, bystanders []*witness.Bystander) {
	for _, m := range members {
		if !m.runs() {
			m.launch()
		}
	}
	for i, m := range slices.Backward(members) {
		s.await("rule 8: machine "+m.label+" refuses", bystanders[i].Check)
	}
}

// revision returns that of a linearizable read.
func (m *machine) revision() (revision int64) {
	testprocess.Eventually(m.fleet.t, "machine "+m.label+" serves", func() (err error) {
		revision, err = call(m, patience, func(ctx context.Context, conn *grpc.ClientConn) (int64, error) {
			r, err := etcdserverpb.NewKVClient(conn).Range(ctx, &etcdserverpb.RangeRequest{Key: []byte("key")})
			return r.GetHeader().GetRevision(), err
		})
		return err
	})
	return revision
}
