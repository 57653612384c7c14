// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/internal/wiped"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/testsupport/testca"
)

const wipedFault = "the machine has probably lost its data"

// wipe stops a member, deletes its data, and returns its settings.
func (m *testMember) wipe() Options {
	m.t.Helper()
	o := m.restartOptions()
	must(m.t, m.shutdown(), os.RemoveAll(o.Config.DataDir))
	return o
}

// startWiped returns a member of a cluster with the key k, and a wiped machine that it dials.
func startWiped(t *testing.T) (intact, wiped *testMember, lost uint64) {
	t.Helper()
	members := startThree(t)
	members[0].mustPut("k", "v")
	lost = members[2].d.process.Dir.MemberID()
	wiped = startMember(t, members[2].wipe())
	wiped.awaitFinding(doctor.Fault, wipedFault)
	return members[0], wiped, lost
}

// servesNoData checks the entry points of a wiped member. It uses no etcd client, which retries.
func (m *testMember) servesNoData() {
	m.t.Helper()
	ctx, conn := testContext(m.t), m.grpcConn()
	_, read := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k"), Serializable: true})
	_, write := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("k")})
	_, invite := m.adminClient().Invite(ctx, &admin.InviteRequest{})
	stream, snapshot := pb.NewMaintenanceClient(conn).Snapshot(ctx, &pb.SnapshotRequest{})
	if snapshot == nil {
		_, snapshot = stream.Recv()
	}
	_, follow := admin.NewFollowClient(conn).Replay(ctx, &admin.ReplayRequest{})
	_, issue := m.adminClient().IssueCertificate(ctx, &admin.IssueCertificateRequest{})
	for name, err := range map[string]error{
		"read": read, "write": write, "invite": invite, "snapshot": snapshot, "follow": follow, "issue": issue,
	} {
		if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), wipedFault) {
			m.t.Errorf("%s: %v", name, err)
		}
		if got := reason.Attached(err); got != reason.NotServing {
			m.t.Errorf("%s: %v has the reason %q", name, err, got)
		}
	}
	for _, address := range []string{m.d.process.Config().ListenClient, m.d.process.Config().ListenPeer} {
		conn, err := net.Dial("tcp", address)
		must(m.t, err)
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			m.t.Errorf("a connection to %s is not closed: %v", address, err)
		}
		must(m.t, conn.Close())
	}
}

func TestWiped_ServesNoDataUntilItJoins(t *testing.T) {
	intact, wiped, lost := startWiped(t)
	wiped.servesNoData()
	must(t, want(wiped.metric("cleat_other_clusters"), 1))

	intact.removeID(lost) // so that nobody dials any more
	o := wiped.restartOptions()
	o.Config.BackupTo = filepath.Join(shortDir(t), "backups")
	o.Config.BackupRecipients = plaintext
	must(t, wiped.shutdown())
	wiped = startMember(t, o)
	wiped.servesNoData()
	save, err := admin.NewBackupClient(wiped.grpcConn()).Save(testContext(t), &admin.SaveBackupRequest{})
	for err == nil {
		_, err = save.Recv()
	}
	if status.Code(err) != codes.Unavailable {
		t.Errorf("a backup: %v", err)
	}

	wiped.join(intact.invite(&admin.InviteRequest{}))
	wiped.awaitVoter()
	wiped.has("k")
	wiped.awaitKept(0)
}

func TestWiped_JoinsAsItsSettingsSay(t *testing.T) {
	members := startRejoining(t, equalOptions(t, "one", "two", "three"))
	members[0].mustPut("k", "v")
	o := members[2].wipe()
	alone := o
	alone.Config.Join = nil
	wiped := startMember(t, alone)
	wiped.awaitFinding(doctor.Fault, wipedFault)
	must(t, wiped.shutdown())
	startMember(t, o).has("k")
}

func TestWiped_BecomesAnAgent(t *testing.T) {
	intact, wiped, _ := startWiped(t)
	wiped.becomeAgent(intact, "app")
	wiped.has("k")
}

func TestWiped_KeepsEarlierWritesAndServesThemAfterARecovery(t *testing.T) {
	members := startThree(t)
	others := []Options{members[0].restartOptions(), members[1].restartOptions()}
	o := members[2].wipe()
	stopAll(members[:2])
	wiped := startMember(t, o)
	wiped.mustPut("early", "v")
	intact := startTogether(t, others)[0]
	wiped.awaitFinding(doctor.Fault, wipedFault)
	wiped.servesNoData()
	intact.awaitWrite()
	by := intact.invite(&admin.InviteRequest{})
	_, err := wiped.adminClient().Join(testContext(t), &admin.JoinRequest{Token: by.Token, Address: by.Address})
	if err == nil || !strings.Contains(err.Error(), "--discard") {
		t.Errorf("a join that gives up the write: %v", err)
	}

	wiped.keepNewCluster()
	wiped.has("early")
}

// keepNewCluster does what cleatctl recover --force-new-cluster does.
func (m *testMember) keepNewCluster() {
	m.t.Helper()
	before := m.d.process.Dir.ClusterID()
	_, err := m.adminClient().Recover(testContext(m.t), &admin.RecoverRequest{ForceNewCluster: true})
	must(m.t, err)
	m.awaitStatus(func(s *admin.StatusResponse) error { return want(s.ClusterId != before, true) })
}

func TestWiped_StaysDecidedWhileItIsEmptyAndDialed(t *testing.T) {
	_, wiped, _ := startWiped(t)
	wiped.keepNewCluster()
	if !wiped.isEstablished() {
		t.Error("the next dial would undo the decision")
	}
	wiped.mustPut("new", "v")
}

func TestWiped_StartEndsInThatStateAfterAnEarlyDial(t *testing.T) {
	m := startMember(t, advertisedOptions(t, "one"))
	r := m.member() // a copy has no task that could receive the dial first
	starting := &member{
		tasks: r.tasks, machine: r.machine, state: r.state, view: r.view, node: r.node, peers: r.peers, pki: r.pki,
		detector: r.detector,
	}
	starting.wipeGuard = starting.newWipeGuard()
	starting.wipeGuard.NoteStrayDial("127.0.0.2:1")
	if err := starting.checkFormerCluster(testContext(t), testContext(t)); !errors.Is(err, wiped.ErrWiped) {
		t.Errorf("the start goes on: %v", err)
	}
	if err := starting.checkDiscovery(testContext(t), &admin.DiscoverRequest{}); status.Code(err) != codes.Unavailable {
		t.Errorf("a machine may join it: %v", err)
	}
}

func TestWiped_NoDialStopsAnEstablishedMember(t *testing.T) {
	o := advertisedOptions(t, "one")
	o.faults.foundingPeriod = time.Nanosecond
	old := startMember(t, o)
	old.mustPut("k", "v")
	old.member().wipeGuard.NoteStrayDial("127.0.0.2:1")
	grown := startMember(t, advertisedOptions(t, "two"))
	startMember(t, advertisedOptions(t, "three")).join(grown.invite(&admin.InviteRequest{}))
	grown.member().wipeGuard.NoteStrayDial("127.0.0.2:1")
	for _, m := range []*testMember{old, grown} {
		must(t, m.member().wipeGuard.Run(testContext(t)))
		if exists(filepath.Join(m.d.process.Dir.Path(), datadir.WipedNote)) {
			t.Fatalf("%s stops", m.d.process.Config().Name)
		}
	}

	o = old.restartOptions()
	o.faults.foundingPeriod = 0
	must(t, old.shutdown())
	if !startMember(t, o).isEstablished() {
		t.Error("a restart has made it young again")
	}
}

func (m *testMember) isEstablished() bool {
	return m.member().wipeGuard.IsEstablished(testContext(m.t))
}

func TestWiped_AWriteAndARestartDoNotEstablishIt(t *testing.T) {
	o := advertisedOptions(t, "one")
	runAlone(t, []Options{o}, 0)
	m := startMember(t, o)
	m.member().wipeGuard.NoteStrayDial("127.0.0.2:1")
	m.awaitFinding(doctor.Fault, wipedFault)
}

func TestWiped_FindsAnEstablishedClusterInJoin(t *testing.T) {
	options := equalOptions(t, "one", "two", "three", "four")
	for i := range options {
		options[i].Config.ClusterTokenFile = ""
	}
	runAlone(t, options)
	one, two, three := startMember(t, options[0]), startMember(t, options[1]), startMember(t, options[2])
	for _, m := range []*testMember{one, two, three} {
		if sign := m.member().wipeGuard.SignInJoin(testContext(t)); sign != "" {
			t.Fatalf("unused founders stop each other: %s", sign)
		}
	}
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	startMember(t, options[3]).servesNoData()
	three.awaitFinding(doctor.Fault, "which the setting join names, so "+wipedFault)
}

func TestWiped_FoundsAClusterOnceAllInJoinAreNew(t *testing.T) {
	options := equalOptions(t, "one", "two")
	alone := options[0]
	alone.Config.Join = nil
	m := startMember(t, alone)
	must(t, m.d.process.Dir.WriteNote(datadir.WipedNote, "a test says so"), m.shutdown())
	token, err := credential.ClusterToken(&options[1].Config)
	must(t, err)
	l, err := net.Listen("tcp", options[1].Config.ListenPeer)
	must(t, err)
	stop, err := adminserver.ServeNewcomer(token, options[0].Config.ListenPeer, l)
	must(t, err)
	defer stop()
	must(t, want(startMember(t, options[0]).member().state, lifecycle.Active))
}

func TestStatus_WarnsOfACertFileWithoutJoin(t *testing.T) {
	o := advertisedOptions(t, "one")
	server := testca.Root(t, "corp").Server(t, "etcd.corp")
	o.Config.CertFile = testca.Write(t, filepath.Join(shortDir(t), "server.pem"), server.WithKey(t))
	one := startMember(t, o)
	if notices := one.member().wipeGuard.Notices(); notices != nil {
		t.Errorf("a single member has nobody to join, but reports %v", notices)
	}
	two := startMember(t, advertisedOptions(t, "two"))
	two.join(one.invite(&admin.InviteRequest{}))
	one.awaitFinding(doctor.Warning, "cert-file is set and join is not")
	next := *one.d.process.Config()
	next.Join = []string{two.d.process.Config().ListenPeer}
	must(t, one.member().reload(next).Err)
	if notices := one.member().wipeGuard.Notices(); notices != nil {
		t.Errorf("with join it reports %v", notices)
	}
}
