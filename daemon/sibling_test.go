// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/daemon/restore"
)

// lostCluster runs a cluster with the key k, and stops it. It returns its settings, a snapshot
// and its cluster key.
func lostCluster(t *testing.T, names ...string) ([]Options, restore.Options) {
	t.Helper()
	options := equalOptions(t, names...)
	members := startTogether(t, options)
	members[0].awaitRegistered(len(names))
	members[0].mustPut("k", "v")
	members[0].has("k")
	key, err := os.ReadFile(filepath.Join(options[0].Config.DataDir, "pki", "cluster.key"))
	must(t, err)
	r := restore.Options{File: members[0].backup(), ClusterKey: key}
	for _, m := range members {
		_ = m.shutdown() // the last members cannot transfer leadership
	}
	return options, r
}

func (m *testMember) awaitRegistered(n int) {
	m.t.Helper()
	m.awaitStatus(func(*admin.StatusResponse) error {
		list, err := m.client.MemberList(testContext(m.t))
		if err != nil {
			return err
		}
		if len(list.Members) != n || slices.ContainsFunc(list.Members, func(o *pb.Member) bool { return o.IsLearner || o.Name == "" }) {
			return fmt.Errorf("the members are %v", list.Members)
		}
		return nil
	})
}

// restoredAt returns the settings of a machine with a restored directory, and without join.
func restoredAt(t *testing.T, o Options, r restore.Options) Options {
	t.Helper()
	o.Config.DataDir, o.Config.Join, o.Config.ClusterTokenFile = filepath.Join(shortDir(t), "data"), nil, ""
	_, err := Restore(o, r)
	must(t, err)
	return o
}

// hasYielded checks that the member refuses all clients, and names the one that serves.
func (m *testMember) hasYielded(to *testMember) {
	m.t.Helper()
	m.awaitFinding(doctor.Fault, "also restored at "+to.d.process.Config().ListenPeer)
	if line, notices := m.member().statusText(), salvageNotices(m.member().facts); !strings.HasPrefix(line, "yielded to another restored member") || notices != nil {
		m.t.Errorf("its status is %q, with the notices %v", line, notices)
	}
	if _, err := m.client.Put(clientv3.WithRequireLeader(testContext(m.t)), "lost", "x"); err == nil {
		m.t.Error("it accepts a write")
	}
	if _, err := m.adminClient().Invite(testContext(m.t), &admin.InviteRequest{}); err == nil {
		m.t.Error("it invites")
	}
	conn, err := net.Dial("tcp", m.d.process.Config().ListenClient)
	must(m.t, err)
	defer conn.Close()
	if _, err := conn.Read(make([]byte, 1)); err == nil {
		m.t.Error("it serves its client listener")
	}
}

// The subtests share a snapshot, which takes a cluster of three.
func TestSiblings_AtMostOneServes(t *testing.T) {
	old, backup := lostCluster(t, "one", "two", "three")
	withoutKey := restore.Options{File: backup.File}

	t.Run("one of those that start together serves, and a second restore replaces it", func(t *testing.T) {
		var options []Options
		for _, o := range old {
			options = append(options, restoredAt(t, o, withoutKey))
		}
		members := startTogether(t, options)
		yielded := slices.DeleteFunc(slices.Clone(members), func(m *testMember) bool { return !m.member().facts.Yielded })
		serving := slices.DeleteFunc(members, func(m *testMember) bool { return m.member().facts.Yielded })
		if len(serving) != 1 {
			t.Fatalf("%d members serve", len(serving))
		}
		serving[0].mustPut("new", "v")
		for _, m := range yielded {
			m.hasYielded(serving[0])
		}
		by := serving[0].invite(&admin.InviteRequest{})
		yielded[0].joinWith(&admin.JoinRequest{Token: by.Token, Address: by.Address, Discard: true})
		yielded[0].has("new")

		serving[0].awaitRegistered(2)
		replaced := slices.IndexFunc(old, func(o Options) bool { return o.Config.Name == serving[0].d.process.Config().Name })
		_ = serving[0].shutdown() // the transfer of leadership may fail
		again := startMember(t, restoredAt(t, old[replaced], withoutKey))
		again.mustPut("new", "v")
		again.awaitFinding(doctor.Fault, "the address of a member in the backup")
	})

	t.Run("a yield lasts until the next restore", func(t *testing.T) {
		first, o := startMember(t, restoredAt(t, old[0], backup)), restoredAt(t, old[1], backup)
		o.Config.Join, o.Config.ClusterTokenFile = old[1].Config.Join, old[1].Config.ClusterTokenFile // with which it could join
		second := startMember(t, o)
		second.hasYielded(first)
		must(t, second.shutdown(), first.shutdown())
		alone := startMember(t, o)
		alone.hasYielded(first)
		must(t, alone.shutdown())
		startMember(t, restoredAt(t, old[1], backup)).mustPut("new", "v")
	})

	t.Run("those that have served report each other", func(t *testing.T) {
		o := restoredAt(t, old[0], withoutKey)
		must(t, startMember(t, o).shutdown())
		second := startMember(t, restoredAt(t, old[1], withoutKey))
		for i, m := range []*testMember{second, startMember(t, o)} {
			m.awaitFinding(doctor.Fault, old[i].Config.ListenPeer+", the address of a member in the backup")
			m.mustPut("new", "v")
		}
		startMember(t, restoredAt(t, advertisedOptions(t, "drill"), backup)).mustPut("new", "v")
	})

	t.Run("old members do not block a restore", func(t *testing.T) {
		startMember(t, old[1])
		restored := startMember(t, restoredAt(t, old[0], backup))
		restored.mustPut("new", "v")
		restored.awaitFinding(doctor.Fault, old[1].Config.ListenPeer+", the address of a member in the backup")
	})
}
