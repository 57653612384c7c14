// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// origins has the clusters from which the rows of servingTable get their data directories.
// Each has the key k.
type origins struct {
	running *testMember // a cluster of one, for agents

	// These are of a cluster that is stopped.
	client   *tls.Config
	founder  Options // when it was alone
	follower Options
	crashed  Options // the follower, with a store from before the key
	joiner   Options // admitted, and never started
}

func smallLogOptions(t *testing.T, name string) Options {
	o := advertisedOptions(t, name)
	o.Config.RaftLog = "boltdb" // its file is small
	return o
}

func newOrigins(t *testing.T) *origins {
	o := &origins{running: startMember(t, advertisedOptions(t, "running"))}
	o.running.mustPut("k", "v")

	first, second := smallLogOptions(t, "one"), smallLogOptions(t, "two")
	one := startMember(t, first)
	o.client = one.issue()
	one.mustPut("k", "v")
	one.awaitCRL()
	must(t, one.shutdown())
	o.founder = copyOptions(t, first)

	one, two := startMember(t, first), startMember(t, second)
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	two.has("k")
	o.joiner = smallLogOptions(t, "three")
	by := one.invite(&admin.InviteRequest{})
	_, err := Join(o.joiner, &admin.JoinRequest{Token: by.Token, Address: by.Address}, agree)
	must(t, err, two.shutdown())
	o.follower = copyOptions(t, second)

	crashAfter(t, []*testMember{startMember(t, second), one}, func(m *testMember) {
		m.awaitWrite()
	})
	o.crashed = second
	return o
}

func (m *testMember) awaitCRL() {
	m.t.Helper()
	testprocess.Eventually(m.t, "a CRL", func() error {
		_, err := m.member().certificates.authority.CRL("")
		return err
	})
}

// newSite returns a machine with an empty data directory, and with all listeners.
func (o *origins) newSite(t *testing.T) *site {
	s := &site{Options: smallLogOptions(t, "site"), client: o.client}
	c := &s.Config
	c.RepairsPerDay, c.BackupTo = 0, filepath.Join(shortDir(t), "backups")
	c.BackupRecipients = plaintext
	for _, address := range []*string{&c.ListenCA, &c.ListenMetrics, &c.ListenAgent} {
		*address = testprocess.FreeAddress(t)
	}
	c.ListenAgent = "root@" + c.ListenAgent
	mkdir(t, c.DataDir)
	return s
}

type siteChange func(*testing.T, *site)

func (o *origins) copyOf(t *testing.T, from Options, changes ...siteChange) *site {
	s := o.newSite(t)
	must(t, os.CopyFS(s.Config.DataDir, os.DirFS(from.Config.DataDir)))
	for _, change := range changes {
		change(t, s)
	}
	return s
}

func fromFounder(changes ...siteChange) func(*origins, *testing.T) *site {
	return func(o *origins, t *testing.T) *site { return o.copyOf(t, o.founder, changes...) }
}

func fromFollower(changes ...siteChange) func(*origins, *testing.T) *site {
	return func(o *origins, t *testing.T) *site { return o.copyOf(t, o.follower, changes...) }
}

// fromNothing prepares a data directory that has only one file.
func fromNothing(file string) func(*origins, *testing.T) *site {
	return func(o *origins, t *testing.T) *site {
		s := o.newSite(t)
		path := filepath.Join(s.Config.DataDir, file)
		mkdir(t, filepath.Dir(path))
		write(t, path, "")
		return s
	}
}

func (o *origins) emptyJoiner(t *testing.T) *site     { return o.copyOf(t, o.joiner) }
func (o *origins) crashedFollower(t *testing.T) *site { return o.copyOf(t, o.crashed) }

func (o *origins) interruptedJoin(t *testing.T) *site {
	s := o.newSite(t)
	must(t, os.CopyFS(filepath.Join(s.Config.DataDir, "joining"), os.DirFS(o.joiner.Config.DataDir)))
	if facts, err := datadir.Inspect(s.Config.DataDir, s.Config.RaftLog); !facts.Joining {
		t.Fatalf("the directory has %+v, %v", facts, err)
	}
	return s
}

func (o *origins) newCluster(t *testing.T) *site {
	s := o.newSite(t)
	s.empty = true
	return s
}

// loadingSite returns a cluster that has begun to follow another one, and has no key yet.
func (o *origins) loadingSite(t *testing.T) *site {
	s := o.newCluster(t)
	m := startMember(t, s.Options)
	testprocess.Eventually(t, "a source", func() error {
		_, err := cluster.Committed(m.member().consensus.node.Propose(testContext(t), state.FollowCommand(42)))
		return err
	})
	must(t, m.shutdown())
	return s
}

func (o *origins) noCluster(t *testing.T) *site {
	s := o.newSite(t)
	s.InitIfEmpty = false
	return s
}

// awaitingSite returns a cluster that was founded to follow another one.
func (o *origins) awaitingSite(t *testing.T) *site {
	s := o.noCluster(t)
	s.empty = true
	m := startMember(t, s.Options)
	must(t, m.init(&admin.InitRequest{SecondSite: true}))
	m.awaitAdmission()
	must(t, m.shutdown())
	return s
}

func (o *origins) startAgent(t *testing.T) (*site, *testMember) {
	s := o.noCluster(t)
	m := startMember(t, s.Options)
	m.becomeAgent(o.running, "root") // who may save snapshots
	return s, m
}

func (o *origins) agent(t *testing.T) *site {
	s, m := o.startAgent(t)
	must(t, m.shutdown())
	return s
}

func (o *origins) loggedOutAgent(t *testing.T) *site {
	s, m := o.startAgent(t)
	m.logOutAgent()
	must(t, m.shutdown())
	return s
}

func marked(markers ...string) siteChange {
	return func(t *testing.T, s *site) { mark(t, s.Options, markers) }
}

func without(file string) siteChange {
	return func(t *testing.T, s *site) { must(t, os.Remove(filepath.Join(s.Config.DataDir, file))) }
}

func withRepairs(_ *testing.T, s *site) { s.Config.RepairsPerDay = 1 }

func withNewerFormat(t *testing.T, s *site) {
	path := filepath.Join(s.Config.DataDir, "member.json")
	text, err := os.ReadFile(path)
	must(t, err)
	write(t, path, regexp.MustCompile(`"format": ?\d+`).ReplaceAllString(string(text), `"format": 99`))
}

func withYield(t *testing.T, s *site) {
	d, err := datadir.Open(s.Config.DataDir, s.Config.RaftLog)
	must(t, err)
	must(t, d.WriteNote(datadir.SupersededNote, "a backup of the same cluster was also restored at 127.0.0.1:1"), d.Close())
}
