// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/test/support/unraced"
)

// awaitFinding waits until cleatctl status would report a problem.
func (m *testMember) awaitFinding(grade doctor.Grade, text string) {
	m.t.Helper()
	calls := m.adminClient()
	m.awaitAnyStatus(func(*admin.StatusResponse) error {
		s, err := calls.Status(testContext(m.t), &admin.StatusRequest{Members: true})
		if err != nil {
			return err
		}
		found := doctor.Advise(s, time.Now())
		if !slices.ContainsFunc(found, func(f doctor.Finding) bool { return f.Grade == grade && strings.Contains(f.String(), text) }) {
			return fmt.Errorf("no %s with %q in %v", grade, text, found)
		}
		return nil
	})
}

// runAlone starts and stops each member without the setting join. Those with data put k.
func runAlone(t *testing.T, options []Options, withData ...int) {
	t.Helper()
	for i, o := range options {
		o.Config.Join = nil
		m := startMember(t, o)
		if slices.Contains(withData, i) {
			must(t, m.put("k", 10))
		}
		must(t, m.shutdown())
	}
}

func TestOtherClusters_MembersWithDataReportEachOther(t *testing.T) {
	options := equalOptions(t, "one", "two")
	runAlone(t, options, 0, 1)
	members := startTogether(t, options)
	for i, m := range members {
		m.awaitFinding(doctor.Fault, options[1-i].Config.ListenPeer+", which the setting join")
		if n := m.metric("cleat_other_clusters"); n != 1 {
			t.Errorf("the metric is %v", n)
		}
	}
	invitation := members[0].invite(&admin.InviteRequest{})
	_, err := members[1].adminClient().Join(testContext(t), &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address, Discard: true})
	must(t, err)
	members[0].awaitStatus(func(s *admin.StatusResponse) error {
		if len(s.OtherClusters) > 0 {
			return fmt.Errorf("it still reports %v", s.OtherClusters)
		}
		return nil
	})
}

// The disks were copied to new machines, and the old ones boot again.
func TestOtherClusters_CopiedClusterIsReported(t *testing.T) {
	options := equalOptions(t, "one")
	runAlone(t, options, 0)
	copied := equalOptions(t, "one")[0]
	copyData(t, options[0].Config.DataDir, copied.Config.DataDir)
	copied.Config.Join = slices.Concat(copied.Config.Join, options[0].Config.Join)
	startMember(t, options[0])
	startMember(t, copied).awaitFinding(doctor.Fault, options[0].Config.ListenPeer+" on copies")
}

func TestOtherClusters_OldImageOfARemovedFounderIsReported(t *testing.T) {
	options := equalOptions(t, "one", "two")
	runAlone(t, options[:1])
	image := options[0]
	image.Config.DataDir, image.Config.Join = copyOptions(t, image).Config.DataDir, nil
	members := startRejoining(t, options)
	members[1].remove(members[0])
	remaining := members[1]
	if err := startMember(t, image).member().peerServer.joins.CheckAdmitted(testContext(t), remaining.d.process.Dir.MemberID()); err == nil {
		t.Error("the old image would add a member that it has not admitted")
	}
	remaining.awaitFinding(doctor.Fault, image.Config.ListenPeer+" on copies")
}

// recoverFirst stops all members and recovers the first.
func recoverFirst(t *testing.T, members []*testMember) (options []Options) {
	t.Helper()
	must(t, members[0].put("k", 10))
	for _, m := range members {
		m.has("k")
	}
	for _, m := range members {
		options = append(options, m.restartOptions())
		_ = m.shutdown() // the last members cannot transfer leadership
	}
	_, err := Recover(options[0], restore.RecoverOptions{})
	must(t, err)
	return options
}

func TestRecover_OldMajorityStopsWriting(t *testing.T) {
	options := recoverFirst(t, startThree(t))
	old := startTogether(t, options[1:])
	must(t, old[0].put("old", 10))
	old[1].has("old")
	recovered := startMember(t, options[0])
	recovered.awaitFinding(doctor.Warning, "told to refuse writes")
	for _, m := range old {
		// A member without a leader names the recovery too, before it has yielded.
		m.awaitFinding(doctor.Fault, "was recovered as cluster "+hexid.Padded(recovered.d.process.Dir.ClusterID())+", so this cluster accepts no more writes")
	}
	must(t, recovered.put("new", 10), recovered.shutdown(), old[0].shutdown(), old[1].shutdown())

	old = startTogether(t, options[1:])
	ctx, cancel := context.WithTimeout(t.Context(), 8*options[1].Config.ElectionTimeout) // enough for an election
	defer cancel()
	if _, err := old[0].client.Put(ctx, "later", ""); err == nil {
		t.Error("the old cluster writes after a restart")
	}
	if got, err := old[1].client.Get(testContext(t), "old", clientv3.WithSerializable()); err != nil || len(got.Kvs) != 1 {
		t.Errorf("the write that only the old cluster has: %v, %v", got, err)
	}

	// The administrator chooses the old cluster, as the status says.
	for i, m := range old {
		must(t, m.shutdown(), os.Remove(filepath.Join(options[1+i].Config.DataDir, datadir.SupersededNote)))
	}
	must(t, startTogether(t, options[1:])[0].put("later", 10))
}

// The recovered member starts at an address that has left the old cluster's configuration.
func TestRecover_OldMajorityProbesItsFormerAddresses(t *testing.T) {
	unraced.Skip(t, "a harmless data race in hraft, see TestMemberUpdate_ChangesTheAddress")
	options := recoverFirst(t, startThree(t))
	former := options[1].Config.ListenPeer
	options[0].Config.ListenPeer, options[1].Config.ListenPeer = former, testprocess.FreeAddress(t)
	old := startTogether(t, options[1:])
	for _, m := range old {
		testprocess.Eventually(t, "raft has the new address", func() error {
			return want(slices.ContainsFunc(m.member().consensus.node.Members(), func(r raft.Member) bool { return r.Address == former }), false)
		})
	}
	must(t, old[0].put("old", 10))
	recovered := startMember(t, options[0])
	for _, m := range old {
		m.awaitFinding(doctor.Fault, "was recovered as cluster "+hexid.Padded(recovered.d.process.Dir.ClusterID())+", so this cluster accepts no more writes")
	}
}

func TestRecover_OldSoleVoterEnds(t *testing.T) {
	voter, learner := startMember(t, advertisedOptions(t, "voter")), startMember(t, advertisedOptions(t, "learner"))
	learner.join(voter.invite(&admin.InviteRequest{Learner: true}))
	options := recoverFirst(t, []*testMember{learner, voter})
	startMember(t, options[0])
	expectRefusal(t, options[1], "was recovered as cluster")
}

// A copy is recovered at another address, to read its data.
func TestRecover_CopyStopsNobody(t *testing.T) {
	members := startThree(t)
	o := members[2].restartOptions()
	must(t, members[2].shutdown())
	o = copyOptions(t, o)
	_, err := Recover(o, restore.RecoverOptions{}) // a repetition must not forget the old members
	must(t, err)
	recoverAt(t, o.Config.DataDir).awaitFinding(doctor.Fault, "before a recovery")
	must(t, members[0].put("k", 10))
}

// A removed member is recovered at its address, which join still names.
func TestRecover_RemovedMemberStopsNobody(t *testing.T) {
	options := equalOptions(t, "one", "two")
	members := startRejoining(t, options)
	members[0].remove(members[1])
	_, err := Recover(options[1], restore.RecoverOptions{})
	must(t, err)
	recovered := startMember(t, options[1])
	if recovered.member().services.detector.Supersedes(1, 2, "") {
		t.Error("it would stop a member that has missed its removal")
	}
	for _, m := range []*testMember{members[0], recovered} {
		m.awaitFinding(doctor.Fault, "a second cluster")
		must(t, m.put("more", 10))
	}
	if list := recovered.list(); len(list) != 1 || list["two"] == nil {
		t.Errorf("the members are %v", list)
	}
}

// A machine has joined the founder's old image. Then the founder's real disk returns.
func TestIdentify_StrangerEndsNoMajority(t *testing.T) {
	options := equalOptions(t, "one", "two", "three")
	runAlone(t, options[:1], 0)
	image, reinstalled := options[0], options[1]
	image.Config.DataDir, reinstalled.Config.DataDir = copyOptions(t, image).Config.DataDir, shortDir(t)
	stopAll(startRejoining(t, options))
	old, stranger := startMember(t, image), startMember(t, reinstalled)
	stranger.has("k")
	stranger.awaitVoter()
	stopAll([]*testMember{stranger, old})
	log := new(logBuffer)
	options[0].Logger = slog.New(slog.NewTextHandler(log, nil))
	real := startTogether(t, []Options{options[0], options[2], reinstalled})[0]
	testprocess.Eventually(t, "the stranger is noticed", func() error {
		return want(strings.Contains(log.String(), "but was never in it"), true)
	})
	real.awaitFinding(doctor.Fault, reinstalled.Config.ListenPeer+" on copies")
	must(t, real.put("more", 10))
}

// No member remembers the founder's later incarnations.
func TestIdentify_OldFounderEndsAndExpelsNobody(t *testing.T) {
	options := equalOptions(t, "one", "two", "three")
	runAlone(t, options[:1])
	image := copyOptions(t, options[0]).Config.DataDir
	stopAll(startRejoining(t, options))
	options[0].Config.DataDir = image
	founder := startMember(t, options[0])
	must(t, founder.put("alone", 10))
	others := startTogether(t, options[1:])
	if err := founder.awaitExit(); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "is an old copy") {
		t.Errorf("the old founder ended with %v", err)
	}
	for _, m := range others {
		m.has("k")
	}
	recoverAt(t, image).has("alone")
}
