// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// deleteUnlessEmpty returns a write that reads the values of a range wherever it is applied. A
// delete that returns them does so only if somebody waits for its response.
func deleteUnlessEmpty(key, end string) *pb.TxnRequest {
	keys := &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}
	return &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: keys.Key, RangeEnd: keys.RangeEnd, Target: pb.Compare_VALUE, Result: pb.Compare_NOT_EQUAL}},
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: keys}}},
	}
}

// stoppedByAWrite returns a member whose log ends with an entry that needs a corrupt
// block, and the corrupt file. The key "late" is only in the log.
func stoppedByAWrite(t *testing.T) (o Options, file string) {
	t.Helper()
	const keys, size = 50, 4 << 10
	o = testOptions(t, shortDir(t))
	m := startMember(t, o)
	for i := range keys {
		if err := m.put(fmt.Sprint("k", i), size); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(m.put("early", 1), m.shutdown()); err != nil {
		t.Fatal(err)
	}
	file = onlyMatch(t, o.Config.DataDir, "state", "*.blob")
	flip(t, file, byteAt(50))
	m = startMember(t, o)
	if err := m.put("late", 1); err != nil {
		t.Fatal(err)
	}
	if _, err := pb.NewKVClient(m.grpcConn()).Txn(testContext(t), deleteUnlessEmpty("k", "l")); err == nil {
		t.Fatal("the write did not need the corrupt block")
	}
	if err := m.awaitExit(); !errors.Is(err, kv.ErrCorruptFile) || !strings.Contains(err.Error(), "cleatd salvage") {
		t.Fatalf("the member exited with %v", err)
	}
	state := filepath.Dir(file)
	if err := os.Rename(filepath.Join(state, kv.CorruptFile), filepath.Join(state, kv.SalvageFile)); err != nil {
		t.Fatal(err)
	}
	return o, file
}

// checkSalvaged reads keys, and checks what a linearizable read and a write are told.
func (m *testMember) checkSalvaged(says string, keys ...string) {
	m.t.Helper()
	client, ctx := pb.NewKVClient(m.grpcConn()), m.t.Context()
	for _, key := range keys {
		if r, err := client.Range(ctx, &pb.RangeRequest{Key: []byte(key), Serializable: true}); err != nil || r.Count != 1 {
			m.t.Errorf("key %s: %v, %v", key, r, err)
		}
	}
	_, read := client.Range(ctx, &pb.RangeRequest{Key: []byte(keys[0])})
	_, write := client.Put(ctx, &pb.PutRequest{Key: []byte(keys[0])})
	for _, err := range []error{read, write} {
		if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), says) || strings.Contains(err.Error(), "stopped") {
			m.t.Errorf("%v does not say %q", err, says)
		}
	}
	if s, err := m.adminClient().Status(ctx, &admin.StatusRequest{}); err != nil || !strings.Contains(fmt.Sprint(s.Notices), "cleatd salvage") {
		m.t.Errorf("the status does not name the next step: %v, %v", s.GetNotices(), err)
	}
	if progress := m.member().applyProgress(); progress.Stuck(progress) {
		m.t.Errorf("the watchdog would end the member: %+v", progress)
	}
}

func TestSalvage_ServesTheStateBeforeAnEntryThatFails(t *testing.T) {
	o, file := stoppedByAWrite(t)
	for range 2 {
		m := startMember(t, o)
		s := m.member().consensus.node.Status()
		m.checkSalvaged(fmt.Sprintf("behind its log: it ends with entry %d of %d", s.Applied, s.Last), "early", "late")
		stream, err := pb.NewMaintenanceClient(m.grpcConn()).Snapshot(testContext(t), &pb.SnapshotRequest{})
		if err == nil {
			_, err = stream.Recv()
		}
		if status.Code(err) != codes.DataLoss || !strings.Contains(err.Error(), filepath.Base(file)) {
			t.Errorf("the snapshot failed with %v, want the name of %s", err, file)
		}
		if err := m.shutdown(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestSalvage_WorksAfterAFailedRecovery(t *testing.T) {
	o, _ := stoppedByAWrite(t)
	d := newProcess(o) // Recover would return before the store is closed
	if err := d.OpenDataDir(); err != nil {
		t.Fatal(err)
	}
	if _, err := restore.ApplyRecovery(d, restore.RecoverOptions{}); err == nil || len(d.Fatal) == 0 {
		t.Fatalf("the recovery did not find the corruption: %v", err)
	}
	if err := d.Dir.Close(); err != nil {
		t.Fatal(err)
	}
	if err := d.Advisor().ToRepeat(<-d.Fatal); !errors.Is(err, kv.ErrCorruptFile) || strings.Contains(err.Error(), kv.CorruptFile) {
		t.Errorf("the recovery failed with %v, want no advice about a missing file", err)
	}
	startMember(t, o).checkSalvaged("behind its log", "early", "late")
}

// The member may have applied entries that were never committed.
func TestSalvage_NeedsNoQuorumAndKeepsTheMemberOutOfItsCluster(t *testing.T) {
	members := startThree(t)
	o := members[0].restartOptions()
	served := crashAfterPuts(t, members, 5)
	note := filepath.Join(o.Config.DataDir, "state", kv.SalvageFile)
	write(t, note, "")
	m := startMember(t, o)
	m.checkSalvaged("has the whole log", "0", "4")
	saved, revision, err := m.member().services.backups.TakeSnapshot(testContext(t))
	if err != nil || revision != served {
		t.Fatalf("a snapshot of revision %d, want %d: %v", revision, served, err)
	}
	if _, err := m.member().services.backups.Save(testContext(t), m.d.process.Config(), nil, nil); err == nil || !strings.Contains(err.Error(), "salvaged") {
		t.Errorf("a backup: %v", err)
	}
	if err := errors.Join(saved.Close(), m.shutdown(), os.Remove(note)); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), o); !errors.Is(err, raft.ErrRecovering) {
		t.Errorf("a normal start: %v", err)
	}
	if _, err := Recover(o, restore.RecoverOptions{}); err != nil {
		t.Fatal(err)
	}
	startMember(t, o).checkWorks()
}
