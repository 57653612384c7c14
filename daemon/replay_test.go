// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// crashAfterPuts writes keys and stops all members. The first one's store loses
// them, as in a crash before a flush. It returns the revision that this member has
// served.
func crashAfterPuts(t *testing.T, members []*testMember, puts int) (served int64) {
	t.Helper()
	crashAfter(t, members, func(m *testMember) {
		for i := range puts {
			r, err := m.client.Put(testContext(t), fmt.Sprint(i), "v")
			if err != nil {
				t.Fatal(err)
			}
			served = r.Header.Revision
		}
	})
	return served
}

// crashAfter is crashAfterPuts for any changes through the first member.
func crashAfter(t *testing.T, members []*testMember, change func(*testMember)) {
	t.Helper()
	o := members[0].restartOptions()
	state, flushed := filepath.Join(o.Config.DataDir, "state"), t.TempDir()
	if err := errors.Join(members[0].shutdown(), os.CopyFS(flushed, os.DirFS(state))); err != nil {
		t.Fatal(err)
	}
	members[0] = startMember(t, o)
	change(members[0])
	now, cancel := context.WithCancel(t.Context())
	cancel()
	for _, m := range members {
		if err := errors.Join(m.member().consensus.node.Shutdown(now), m.shutdown()); err != nil { // without a leadership transfer
			t.Fatal(err)
		}
	}
	if err := errors.Join(os.RemoveAll(state), os.CopyFS(state, os.DirFS(flushed))); err != nil {
		t.Fatal(err)
	}
}

// awaitBackups waits for the first backup, and checks that none is older than
// revision.
func (m *testMember) awaitBackups(revision int64) {
	m.t.Helper()
	var all []archive.Backup
	testprocess.Eventually(m.t, "a backup", func() (err error) {
		all, err = m.member().listBackups(m.t)
		if err == nil && len(all) == 0 {
			err = errors.New("there is none")
		}
		return err
	})
	for _, b := range all {
		if b.Revision < revision {
			m.t.Errorf("backup %s, but revision %d was served", b.Name(), revision)
		}
	}
}

func (m *testMember) backUpNow() error {
	_, err := m.member().services.backups.Save(testContext(m.t), m.d.process.Config(), new(atomic.Int64), new(atomic.Int64))
	return err
}

func (m *testMember) startSnapshot() error {
	stream, err := pb.NewMaintenanceClient(m.grpcConn()).Snapshot(testContext(m.t), &pb.SnapshotRequest{})
	if err == nil {
		_, err = stream.Recv()
	}
	return err
}

// A member cannot tell which tokens of its log have expired.
func TestReplay_RevivesNoToken(t *testing.T) {
	logIn := func(m *testMember) string {
		r, err := m.client.Authenticate(testContext(t), "alice", "alice")
		if err != nil {
			t.Fatal(err)
		}
		return r.Token
	}
	members := []*testMember{startMember(t, advertisedOptions(t, "one"))}
	members[0].createUsers()
	var old string
	crashAfter(t, members, func(m *testMember) { old = logIn(m) })
	m := startMember(t, members[0].restartOptions())
	for token, want := range map[string]codes.Code{old: codes.Unauthenticated, logIn(m): codes.OK} {
		ctx := metadata.AppendToOutgoingContext(testContext(t), "token", token)
		if _, err := pb.NewKVClient(m.grpcConn()).Put(ctx, &pb.PutRequest{Key: []byte("a")}); status.Code(err) != want {
			t.Errorf("a put with token %s: %v, want %v", token, err, want)
		}
	}
}

func TestReplay_OldStateIsNotPassedOffAsCurrent(t *testing.T) {
	members := startThree(t)
	served := crashAfterPuts(t, members, 20)
	o := members[0].restartOptions()
	o.Config.BackupTo, o.Config.BackupEvery = t.TempDir(), time.Second
	o.Config.BackupRecipients = plaintext
	m := startMember(t, o)
	maintenance := pb.NewMaintenanceClient(m.grpcConn())

	if s, err := maintenance.Status(testContext(t), &pb.StatusRequest{}); err != nil || !strings.Contains(fmt.Sprint(s.Errors), "not replayed") {
		t.Errorf("etcd's status: %v, %v", s, err)
	}
	s, err := m.adminClient().Status(testContext(t), &admin.StatusRequest{})
	if r := s.GetRaft(); err != nil || !r.Replaying || r.LastTerm == 0 || r.LastIndex < r.Applied+20 {
		t.Errorf("status: %v, %v", r, err)
	}
	_, hashKV := maintenance.HashKV(testContext(t), &pb.HashKVRequest{})
	_, hash := maintenance.Hash(testContext(t), &pb.HashRequest{})
	for name, err := range map[string]error{"HashKV": hashKV, "Hash": hash, "snapshot": m.startSnapshot(), "backup": m.backUpNow()} {
		if err == nil || !strings.Contains(err.Error(), "not replayed its log") {
			t.Errorf("%s: %v", name, err)
		}
	}
	if all, err := m.member().listBackups(t); err != nil || len(all) > 0 {
		t.Errorf("backups %v, %v", all, err)
	}

	startMember(t, members[1].restartOptions())
	m.awaitBackups(served)
	if r, err := maintenance.HashKV(testContext(t), &pb.HashKVRequest{}); err != nil || r.Header.Revision != served {
		t.Errorf("HashKV with a quorum: %v, %v", r, err)
	}
}

func TestReplay_RefusesSerializableReadsAndWatches(t *testing.T) {
	members := startThree(t)
	served := crashAfterPuts(t, members, 20)
	conn := startMember(t, members[0].restartOptions()).grpcConn()
	kv, get := pb.NewKVClient(conn), &pb.RangeRequest{Key: []byte("19"), Serializable: true}
	reads := map[string]func() (*pb.ResponseHeader, error){
		"Range": func() (*pb.ResponseHeader, error) {
			r, err := kv.Range(testContext(t), get)
			return r.GetHeader(), err
		},
		"RangeStream": func() (*pb.ResponseHeader, error) {
			stream, err := kv.RangeStream(testContext(t), get)
			if err != nil {
				return nil, err
			}
			r, err := stream.Recv()
			return r.GetRangeResponse().GetHeader(), err
		},
		"Txn": func() (*pb.ResponseHeader, error) {
			r, err := kv.Txn(testContext(t), &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: get}}}})
			return r.GetHeader(), err
		},
		"Watch": func() (*pb.ResponseHeader, error) {
			stream, err := pb.NewWatchClient(conn).Watch(testContext(t))
			if err != nil {
				return nil, err
			}
			create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: get.Key}}
			_ = stream.Send(&pb.WatchRequest{RequestUnion: create}) // Recv returns the error
			r, err := stream.Recv()
			return r.GetHeader(), err
		},
	}
	for name, read := range reads {
		if header, err := read(); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "not replayed its log") {
			t.Errorf("%s without a quorum: %v, %v; revision %d was served", name, header, err, served)
		}
	}
	startMember(t, members[1].restartOptions())
	for name, read := range reads {
		testprocess.Eventually(t, name+" with a quorum", func() error {
			header, err := read()
			if err == nil && header.Revision != served {
				t.Errorf("%s at revision %d, but %d was served", name, header.Revision, served)
			}
			return err
		})
	}
}

func TestReplay_SingleMemberBacksUpAfterIt(t *testing.T) {
	members := []*testMember{startMember(t, advertisedOptions(t, "one"))}
	served := crashAfterPuts(t, members, 20)
	o := members[0].restartOptions()
	o.Config.BackupTo, o.Config.BackupEvery = t.TempDir(), time.Nanosecond // due before the election
	o.Config.BackupRecipients = plaintext
	startMember(t, o).awaitBackups(served)
}

func TestReplay_CleanlyStoppedMemberServesWithoutAQuorum(t *testing.T) {
	members := startThree(t)
	if err := members[0].put("k", 10); err != nil {
		t.Fatal(err)
	}
	for _, m := range members {
		_ = m.shutdown() // the last members cannot transfer leadership
	}
	o := members[0].restartOptions()
	o.Config.BackupTo = t.TempDir()
	o.Config.BackupRecipients = plaintext
	m := startMember(t, o)
	if r, err := m.client.Get(testContext(t), "k", clientv3.WithSerializable()); err != nil || len(r.Kvs) != 1 {
		t.Errorf("serializable read: %v, %v", r, err)
	}
	if err := errors.Join(m.startSnapshot(), m.backUpNow()); err != nil {
		t.Error(err)
	}
}

func TestBackups_NeverFollowANewerOneWithoutAQuorum(t *testing.T) {
	dir := t.TempDir()
	members := startThreeWith(t, func(o *Options) {
		o.Config.BackupTo, o.Config.BackupKeep, o.Config.BackupRecipients = dir, "1 hourly", plaintext
	})
	m := members[0]
	newer := filepath.Join(dir, archive.Backup{Cluster: m.d.process.Dir.ClusterID(), Time: time.Now().Add(-time.Minute), Revision: 1000}.Name())
	if err := errors.Join(os.WriteFile(newer, nil, 0o600), m.backUpNow()); err != nil {
		t.Fatalf("with a quorum: %v", err)
	}
	_, _ = members[1].shutdown(), members[2].shutdown()
	if err := m.backUpNow(); status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), filepath.Base(newer)) {
		t.Errorf("without a quorum: %v", err)
	}
	if _, err := os.Stat(newer); err != nil {
		t.Errorf("the backup with the highest revision: %v", err)
	}
}

// Users, roles and leases do not raise the revision.
func TestBackups_WithoutAQuorumNeitherPruneNorRepeatARevision(t *testing.T) {
	dir := t.TempDir()
	members := startThree(t)
	if err := members[0].put("k", 10); err != nil {
		t.Fatal(err)
	}
	for _, m := range members {
		_ = m.shutdown() // the last members cannot transfer leadership
	}
	o := members[0].restartOptions()
	o.Config.BackupTo, o.Config.BackupKeep = dir, "1 hourly"
	o.Config.BackupRecipients = plaintext
	m := startMember(t, o)
	older := archive.Backup{Cluster: m.d.process.Dir.ClusterID(), Time: time.Now().Add(-time.Minute), Revision: 1}
	if err := errors.Join(os.WriteFile(filepath.Join(dir, older.Name()), nil, 0o600), m.backUpNow()); err != nil {
		t.Fatalf("at a higher revision: %v", err)
	}
	if err := m.backUpNow(); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("at an equal revision: %v", err)
	}
	if all, err := m.member().listBackups(t); err != nil || len(all) != 2 || all[0].Name() != older.Name() {
		t.Errorf("backups %v, %v", all, err)
	}
}
