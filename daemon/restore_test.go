// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/restore"
)

// backup saves a snapshot and returns its file.
func (m *testMember) backup() string {
	m.t.Helper()
	r, err := m.client.Snapshot(testContext(m.t))
	if err != nil {
		m.t.Fatal(err)
	}
	defer r.Close()
	path := filepath.Join(m.t.TempDir(), "backup.db")
	f, err := os.Create(path)
	if err != nil {
		m.t.Fatal(err)
	}
	defer f.Close()
	if _, err := io.Copy(f, r); err != nil {
		m.t.Fatal(err)
	}
	return path
}

func (m *testMember) hashKV() *clientv3.HashKVResponse {
	m.t.Helper()
	h, err := m.client.HashKV(testContext(m.t), m.client.Endpoints()[0], 0)
	if err != nil {
		m.t.Fatal(err)
	}
	return h
}

// startFilled starts a member with keys, history, a compaction, a lease and a
// user.
func startFilled(t *testing.T, o Options) (*testMember, clientv3.LeaseID) {
	t.Helper()
	m := startMember(t, o)
	granted, err := m.client.Grant(testContext(t), 600)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.client.Put(testContext(t), "leased", "x", clientv3.WithLease(granted.ID)); err != nil {
		t.Fatal(err)
	}
	if _, err := m.client.UserAdd(testContext(t), "alice", "alice"); err != nil {
		t.Fatal(err)
	}
	for i := range 30 {
		if err := m.put(fmt.Sprint(i%10), 1000); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := m.client.Compact(testContext(t), 15, clientv3.WithCompactPhysical()); err != nil {
		t.Fatal(err)
	}
	return m, granted.ID
}

// New members get the restored data although the log does not contain it.
func TestRestore_AllDataAlsoForNewMembers(t *testing.T) {
	old, leased := startFilled(t, advertisedOptions(t, "old"))
	want := old.hashKV()
	file := old.backup()
	o := advertisedOptions(t, "new")
	r, err := Restore(o, restore.Options{File: file, KeepHistory: true})
	if err != nil || r.Revision != want.Header.Revision || r.Leases != 1 || r.Users != 1 {
		t.Fatalf("%+v %v", r, err)
	}
	restored := startMember(t, o)
	if h := restored.hashKV(); h.Hash != want.Hash || h.CompactRevision != want.CompactRevision || h.Header.ClusterId == want.Header.ClusterId {
		t.Errorf("%v, was %v", h, want)
	}
	if ttl, err := restored.client.TimeToLive(testContext(t), leased, clientv3.WithAttachedKeys()); err != nil || ttl.TTL <= 0 || len(ttl.Keys) != 1 {
		t.Errorf("%+v %v", ttl, err)
	}
	joined := startMember(t, advertisedOptions(t, "joined"))
	joined.join(restored.invite(&admin.InviteRequest{}))
	joined.awaitVoter()
	for _, m := range []*testMember{restored, joined} { // both get new writes
		m.mustPut("after", "the restore")
	}
	if _, err := joined.client.Get(testContext(t), "after"); err != nil {
		t.Fatal(err)
	}
	for _, m := range []*testMember{restored, joined} {
		if s, err := m.client.AuthStatus(testContext(t)); err != nil || s.AuthRevision != 2 {
			t.Errorf("%+v %v", s, err)
		}
		if _, err := m.client.UserGet(testContext(t), "alice"); err != nil {
			t.Error(err)
		}
	}
	if a, b := restored.hashKV(), joined.hashKV(); a.Hash != b.Hash || a.HashRevision != b.HashRevision {
		t.Errorf("%v, the joined member has %v", a, b)
	}
	if err := errors.Join(joined.shutdown(), restored.shutdown(), old.shutdown()); err != nil {
		t.Error(err)
	}
	again := startMember(t, o)
	if _, err := again.client.Get(testContext(t), "after", clientv3.WithSerializable()); err != nil {
		t.Error(err)
	}
}

func TestRestore_RefusalWritesNothing(t *testing.T) {
	m, _ := startFilled(t, testOptions(t, shortDir(t)))
	good := m.backup()
	raw, err := os.ReadFile(good)
	if err != nil {
		t.Fatal(err)
	}
	corrupt := filepath.Join(t.TempDir(), "damaged.db")
	if err := os.WriteFile(corrupt, raw[:len(raw)-1000], 0o600); err != nil {
		t.Fatal(err)
	}
	o := testOptions(t, shortDir(t))
	for _, file := range []string{corrupt, "/etc/passwd", filepath.Join(t.TempDir(), "none")} {
		if _, err := Restore(o, restore.Options{File: file}); !errors.Is(err, ErrConfig) {
			t.Errorf("%s: %v", file, err)
		}
		if left, err := os.ReadDir(o.Config.DataDir); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s: it wrote %v, %v", file, left, err)
		}
	}
	if _, err := Restore(Options{Config: *m.d.process.Config(), Level: o.Level, Logger: o.Logger}, restore.Options{File: good}); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("into a directory in use: %v", err)
	}
	full := testOptions(t, shortDir(t))
	if err := os.MkdirAll(filepath.Join(full.Config.DataDir, "something"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := Restore(full, restore.Options{File: good}); !errors.Is(err, ErrConfig) {
		t.Errorf("into a directory that is not empty: %v", err)
	}
}

// An interrupted restore never starts as a member, and the same command finishes
// it.
func TestRestore_RepeatedAfterAnInterruption(t *testing.T) {
	m, _ := startFilled(t, testOptions(t, shortDir(t)))
	want, good := m.hashKV(), m.backup()
	o := testOptions(t, shortDir(t))
	if _, err := Restore(o, restore.Options{File: good}); err != nil {
		t.Fatal(err)
	}
	dir := o.Config.DataDir
	if err := errors.Join(os.Remove(filepath.Join(dir, "member.json")), os.WriteFile(filepath.Join(dir, "restoring"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), o); !errors.Is(err, ErrConfig) {
		t.Fatalf("a half restored member starts: %v", err)
	}
	if _, err := Restore(o, restore.Options{File: good, KeepHistory: true}); err != nil {
		t.Fatal(err)
	}
	again := startMember(t, o)
	if h := again.hashKV(); h.Hash != want.Hash {
		t.Errorf("%v, was %v", h, want)
	}
	early := testOptions(t, shortDir(t)) // interrupted before the first file had its name
	if err := errors.Join(os.Mkdir(early.Config.DataDir, 0o700), os.WriteFile(filepath.Join(early.Config.DataDir, "restoring.new"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := Restore(early, restore.Options{File: good}); err != nil {
		t.Error(err)
	}
}

// failingFS fails writes to a file from the first table on. Pebble never returns
// if it cannot write the manifest then.
func failingFS(file string, errno syscall.Errno) vfs.FS {
	var begun atomic.Bool
	return errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind != errorfs.OpFileWrite {
			return nil
		}
		if strings.Contains(op.Path, ".sst") {
			begun.Store(true)
		}
		if begun.Load() && strings.Contains(op.Path, file) {
			return &os.PathError{Op: "write", Path: op.Path, Err: errno}
		}
		return nil
	}))
}

// A restore on a broken disk ends with advice, and leaves nothing that starts.
func TestRestore_DiskFault(t *testing.T) {
	m, _ := startFilled(t, testOptions(t, shortDir(t)))
	good := m.backup()
	for name, c := range map[string]struct {
		file  string // part of its name
		errno syscall.Errno
		says  string
	}{
		"a full disk":                    {".sst", syscall.ENOSPC, "free space on the disk"},
		"a failed write of a table":      {".sst", syscall.EIO, "repair the disk"},
		"a failed write of the manifest": {"MANIFEST", syscall.EIO, "repair the disk"},
	} {
		t.Run(name, func(t *testing.T) {
			o := testOptions(t, shortDir(t))
			healthy := o
			o.faults.state = failingFS(c.file, c.errno)
			_, err := Restore(o, restore.Options{File: good})
			if err == nil || !strings.Contains(err.Error(), c.says) || !strings.Contains(err.Error(), "run the same command again") {
				t.Errorf("%v", err)
			}
			if _, err := Open(t.Context(), healthy); !errors.Is(err, ErrConfig) {
				t.Errorf("a half restored member starts: %v", err)
			}
		})
	}
}

// Client certificates of the old cluster stay valid.
func TestRestore_KeepsTheCAWithItsClusterKey(t *testing.T) {
	old := startMember(t, advertisedOptions(t, "old"))
	alice := old.issue()
	old.invite(&admin.InviteRequest{})
	file := old.backup()
	key, err := old.adminClient().ExportClusterKey(testContext(t), &admin.ExportClusterKeyRequest{})
	if err != nil {
		t.Fatal(err)
	}
	next, err := old.adminClient().RotateClusterKey(testContext(t), &admin.RotateClusterKeyRequest{})
	if err != nil {
		t.Fatal(err)
	}
	old.hasKey(next.New)
	wrong, err := os.ReadFile(old.keyFile())
	if err != nil {
		t.Fatal(err)
	}
	none := testOptions(t, shortDir(t))
	if _, err := Restore(none, restore.Options{File: file, ClusterKey: wrong}); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), key.Id) {
		t.Errorf("with another key: %v", err)
	}
	if _, err := os.Stat(none.Config.DataDir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a key that does not fit wrote something: %v", err)
	}
	o := advertisedOptions(t, "new")
	r, err := Restore(o, restore.Options{File: file, ClusterKey: key.Keys})
	if err != nil || !r.CAKept || !slices.Equal(r.CertificateHolders, []string{"alice"}) {
		t.Fatalf("%+v, %v", r, err)
	}
	restored := startMember(t, o)
	checkClientAccess(t, restored, alice, true)
	if tokens, err := restored.adminClient().ListTokens(testContext(t), &admin.ListTokensRequest{}); err != nil || len(tokens.Tokens) != 0 {
		t.Errorf("old invitations count: %v, %v", tokens, err)
	}
	joined := startMember(t, advertisedOptions(t, "joined"))
	joined.join(restored.invite(&admin.InviteRequest{}))
	joined.awaitVoter()
	checkClientAccess(t, joined, alice, true)
	if own, before := restored.member().certificates.authority.Certificates(), old.member().certificates.authority.Certificates(); !own[0].Equal(before[0].Certificate) || own[len(own)-1].Equal(before[len(before)-1].Certificate) {
		t.Error("the root is another, or the member's certificate is not")
	}

	without := testOptions(t, shortDir(t))
	if r, err := Restore(without, restore.Options{File: file}); err != nil || r.CAKept || !slices.Equal(r.CertificateHolders, []string{"alice"}) {
		t.Fatalf("%+v, %v", r, err)
	}
	checkClientAccess(t, startMember(t, without), alice, false)
}
