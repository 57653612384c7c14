// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"testing"

	"github.com/cleatd/cleat/test/support/testca"
	"github.com/cleatd/cleat/test/support/testkube"
	"github.com/cleatd/cleat/test/witness"
)

// kube-apiserver, a watcher and a lock holder run through each kind of break, and none is
// restarted. All three have seen the writes that the break loses.
func TestBreaks_LeaveRunningClientsRight(t *testing.T) {
	for _, c := range []struct {
		name string
		run  func(*scene)
	}{
		{"restore of a chain", (*scene).restoreChain},
		{"restore of a snapshot", (*scene).restoreSnapshot},
		{"recovery", (*scene).recoverSurvivor},
		{"forced take-over", (*scene).forceTakeOver},
		{"planned take-over", (*scene).planTakeOver},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScene(t)
			c.run(s)
			s.checkClients() // before any write, which could be what makes them notice
			s.change("new")
			s.checkClients()
		})
	}
}

const witnessPrefix = "app/witness/"

// scene is an installation with only three members and the clients that judge a break.
type scene struct {
	*life
	watcher *witness.Watcher
	holder  *witness.Holder
	objects map[string]string // the ConfigMaps that must exist, each as describe returns it
}

func newScene(t *testing.T) *scene {
	s := &scene{life: newLife(t), objects: map[string]string{}}
	s.createSecrets()
	s.floating = s.newFloatingAddress()
	for _, name := range []string{"alpha", "bravo", "charlie"} {
		m := s.newMachine(name, s.cleatd())
		m.configure(m.outsideSettings())
		s.members = append(s.members, m)
	}
	return s
}

// form starts a member whose data directory is empty or restored, and joins the others.
func (s *scene) form(first *machine) {
	first.start()
	first.found() // this leaves a restored member as it is
	s.joinOthers(first)
}

func (s *scene) joinOthers(first *machine) {
	first.awaitLeader()
	for _, m := range s.members {
		if m != first {
			m.join(first)
		}
	}
	first.awaitStatus("three voters run", checkVoters)
}

// begin starts the cluster and its clients, which get these endpoints for good.
func (s *scene) begin(endpoints ...string) {
	s.form(s.members[0])
	s.enableAuthentication()
	s.kubernetes = s.newKubernetes()
	s.kubernetes.startAPIServer(endpoints)
	client := s.connect(s.outsideTLS(s.corp.Client(s.t, "app-corp", oneYear).Pair()), endpoints...)
	s.watcher, s.holder = witness.NewWatcher(client, witnessPrefix), witness.NewHolder(client, witnessPrefix)
	s.background.Go(func() { s.watcher.Run(s.t.Context()) })
	s.change("old")
}

func (s *scene) restoreChain() {
	for _, m := range s.members {
		m.configure(m.outsideSettings() + fmt.Sprintf("continuous-backup-to = %q\nbackup-recipients = [%q]\n",
			s.path("backups"), s.recipient))
	}
	s.begin(s.addresses(clientPort)...)
	s.awaitBackupBeyond(0) // the chain begins with its first base
	revision := s.revision()
	s.changeInVain()
	s.awaitBackupBeyond(revision)
	s.restoreFrom(s.path("backups"), "--identity", s.path("identity.txt"), "--at", strconv.FormatInt(revision, 10))
}

func (s *scene) restoreSnapshot() {
	s.begin(s.addresses(clientPort)...)
	s.members[0].ctl("snapshot", "save", s.path("snapshot.db"))
	s.changeInVain()
	s.restoreFrom(s.path("snapshot.db"))
}

func (s *scene) restoreFrom(args ...string) {
	s.stopMembers()
	s.members[0].cleatd("restore", append(args, "--discard")...)
	s.form(s.members[0])
}

// recoverSurvivor follows "Quorum loss" with a member that was down during the last writes.
func (s *scene) recoverSurvivor() {
	s.begin(s.addresses(clientPort)...)
	survivor := s.members[2]
	s.values(survivor, witnessPrefix) // a linearizable read, after which it has all writes
	survivor.stop()
	s.changeInVain()
	s.members[0].kill()
	s.members[1].kill()
	survivor.start()
	survivor.awaitFinding(isFault)
	survivor.ctl("recover", "--force-new-cluster")
	s.joinOthers(survivor)
}

// beginWithSecondSite gives the clients an address that can pass to the second site.
func (s *scene) beginWithSecondSite() {
	s.floating.moveTo(s.members[0])
	s.begin(s.floating.host + clientPort)
	s.site, s.follow = s.newMachine("site", s.cleatd()), s.newService("follow", 1)
	s.logFollowIn()
	s.startSecondSite()
	s.awaitSecondSite()
	s.follow.stop()
}

func (s *scene) forceTakeOver() {
	s.beginWithSecondSite()
	s.changeInVain()
	for _, m := range s.members {
		m.kill()
	}
	s.site.ctl("follow", "--take-over", "--force", "--yes")
	s.floating.moveTo(s.site)
}

// planTakeOver loses nothing, not even the lock. Afterwards no member of the first site acts for
// the data, not even one that was down.
func (s *scene) planTakeOver() {
	s.beginWithSecondSite()
	s.change("late")
	s.checkClients()
	down := s.members[2]
	down.stop()
	var bystanders []*witness.Bystander
	for _, m := range s.members {
		bystanders = append(bystanders, s.newBystander(m))
	}
	s.run("follow", s.cleatctl(), "--socket", s.site.socket(), "follow", "--context", "source", "--take-over")
	s.floating.moveTo(s.site)
	s.awaitWitness("the holder still has its lock", s.holder.Write)

	down.start()
	thief := s.writeFile("mallory.crt", string(testca.PEM(s.corp.Client(s.t, "mallory", oneYear))))
	for i, m := range slices.Backward(s.members) {
		s.awaitWitness(m.name+" refuses", bystanders[i].Check)
		_, _, err := s.try("root", s.cleatctl(), "--socket", m.socket(), "cert", "revoke", thief)
		s.must(require(err != nil, "%w: %s has confirmed a revocation", witness.ErrActs, m.name))
	}
	s.site.ctl("cert", "revoke", thief) // which shows that the command was right
}

// newBystander returns one with an open watch, if the member runs.
func (s *scene) newBystander(m *machine) *witness.Bystander {
	conn, err := m.dial()
	s.must(err)
	s.t.Cleanup(func() { _ = conn.Close() }) // the bystander may have closed it
	b := witness.NewBystander(conn, s.holder.Lease())
	if m.runs() {
		s.await("a watch is open", func() error { return b.OpenWatch(s.t.Context()) })
	}
	return b
}

// changeInVain makes changes that the break will lose, and waits until the clients have them.
func (s *scene) changeInVain() {
	kept := maps.Clone(s.objects)
	s.change("lost")
	s.checkClients()
	s.objects = kept
}

// change lets the holder take turns. It creates ConfigMaps, and changes and deletes an earlier one.
func (s *scene) change(name string) {
	for n := range 5 {
		s.awaitWitness("the holder takes a turn", s.holder.Turn)
		s.setConfigMap(fmt.Sprint(name, "-", n), name)
	}
	s.setConfigMap("old-0", name)
	doomed := map[string]string{"old": "old-1", "lost": "old-2", "late": "old-2", "new": "old-3"}[name]
	s.await("a ConfigMap is deleted", func() error {
		err := s.kubernetes.call("DELETE", configMaps+"/"+doomed, "", nil)
		return require(err == nil || errors.Is(err, testkube.ErrNotFound), "it may still exist: %v", err)
	})
	delete(s.objects, doomed)
}

func (s *scene) setConfigMap(name, value string) {
	body := fmt.Sprintf(`{"metadata": {"name": %q}, "data": {"value": %q}}`, name, value)
	s.await("a ConfigMap is written", func() error {
		var written object
		err := s.kubernetes.call("POST", configMaps, body, &written)
		if errors.Is(err, testkube.ErrConflict) {
			err = s.kubernetes.call("PUT", configMaps+"/"+name, body, &written)
		}
		s.objects[name] = describe(written)
		return err
	})
}

func describe(o object) string {
	return fmt.Sprint(o.Data["value"], " ", o.Metadata.UID, " at ", o.Metadata.ResourceVersion)
}

// checkClients waits until the lists of kube-apiserver and the watcher are right. A list from the
// watch cache may lag, but a consistent one may only fail.
func (s *scene) checkClients() {
	s.await("kube-apiserver serves a consistent list", func() error {
		got, err := s.list("")
		if err == nil {
			s.must(require(maps.Equal(got, s.objects), "a consistent list has %v, want %v", got, s.objects))
		}
		return err
	})
	s.await("the watch cache of kube-apiserver is right", func() error {
		got, err := s.list(fromCache)
		return errors.Join(err, require(maps.Equal(got, s.objects), "it has %v, want %v", got, s.objects))
	})
	s.awaitWitness("the watcher is right", s.watcher.Check)
	s.logf("    the clients are right, with %d ConfigMaps", len(s.objects))
}

func (s *scene) list(query string) (map[string]string, error) {
	var list object
	err := s.kubernetes.call("GET", configMaps+query, "", &list)
	objects := map[string]string{}
	for _, o := range list.Items {
		objects[o.Metadata.Name] = describe(o)
	}
	return objects, err
}

// awaitWitness is awaitRequest for a step that may find a broken rule.
func (s *scene) awaitWitness(what string, step func(context.Context) error) {
	s.t.Helper()
	s.awaitRequest(what, func(ctx context.Context) error {
		err := step(ctx)
		if witness.IsViolation(err) {
			s.must(err)
		}
		return err
	})
}
