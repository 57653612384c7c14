// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/test/support/s3server"
	"github.com/cleatd/cleat/test/support/testage"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// mishap is a lost cluster with an encrypted chain and encrypted snapshots. After the revision
// good, it has revoked a lease and a certificate, issued another, and compacted its history.
type mishap struct {
	chains, snapshots string
	identity          *age.X25519Identity
	clusterKey        []byte
	good, last        int64
	revoked, issued   *tls.Config
	lastPieces        []string // without the revocation
}

func newMishap(t *testing.T) (h mishap) {
	var err error
	h.chains, h.snapshots = t.TempDir(), t.TempDir()
	h.identity = testage.NewIdentity()
	o := advertisedOptions(t, "old")
	o.Config.ContinuousBackupTo, o.Config.ContinuousBackupEvery = h.chains, time.Second
	o.Config.BackupRecipients = []string{h.identity.Recipient().String()}
	m := startMember(t, o)
	archived := func() []string {
		testprocess.Eventually(t, "the chain has all changes", func() error {
			if s := m.member().services.backups.ChainStatus(); s.Newest.Revision < m.member().storage.store.Revision() || s.Exposure > 0 {
				return fmt.Errorf("%+v", s)
			}
			return nil
		})
		pieces, err := filepath.Glob(filepath.Join(h.chains, "*", "*.piece.*"))
		must(t, err)
		return pieces
	}
	save := func() {
		c := *m.d.process.Config()
		c.BackupTo = t.TempDir() // where it deletes no earlier one
		saved, err := m.member().services.backups.Save(testContext(t), &c, new(atomic.Int64), new(atomic.Int64))
		must(t, err)
		must(t, os.Rename(filepath.Join(c.BackupTo, saved.Name()), filepath.Join(h.snapshots, saved.Name())))
	}
	m.mustPut("k", "first")
	archived()
	h.revoked = m.issue()
	lease, err := m.client.Grant(testContext(t), 600)
	must(t, err)
	put, err := m.client.Put(testContext(t), "k", "good", clientv3.WithLease(lease.ID))
	must(t, err)
	gone, err := m.client.Revoke(testContext(t), lease.ID)
	must(t, err)
	save()
	m.revoke(serialOf(h.revoked))
	h.issued = m.issue()
	_, err = m.client.Compact(testContext(t), gone.Header.Revision)
	must(t, err)
	earlier := archived()
	m.mustPut("k", "bad")
	save()
	h.lastPieces = slices.DeleteFunc(archived(), func(name string) bool { return slices.Contains(earlier, name) })
	key, err := m.adminClient().ExportClusterKey(testContext(t), &admin.ExportClusterKeyRequest{})
	must(t, errors.Join(err, m.shutdown()))
	h.good, h.last, h.clusterKey = put.Header.Revision, gone.Header.Revision+1, key.Keys
	return h
}

// check restores, and expects the keys of h.good with the newest CA.
func (h mishap) check(t *testing.T, r restore.Options) restore.Result {
	t.Helper()
	o := advertisedOptions(t, "new")
	r.Identity, r.ClusterKey = []byte(h.identity.String()), h.clusterKey
	done, err := Restore(o, r)
	if err != nil || done.SourceRevision != h.good {
		t.Fatalf("%+v, %v", done, err)
	}
	must(t, os.Mkdir(datadir.ScratchPath(o.Config.DataDir), 0o700))
	m := startMember(t, o)
	if _, err := os.Stat(datadir.ScratchPath(o.Config.DataDir)); err == nil {
		t.Error("a start leaves the scratch store")
	}
	got, err := m.client.Get(testContext(t), "k")
	if err != nil || len(got.Kvs) != 1 || string(got.Kvs[0].Value) != "good" || got.Header.Revision != done.Revision {
		t.Fatalf("%v, %v", got, err)
	}
	if ttl, err := m.client.TimeToLive(testContext(t), clientv3.LeaseID(got.Kvs[0].Lease), clientv3.WithAttachedKeys()); err != nil || len(ttl.Keys) != 1 {
		t.Errorf("the key has no lease: %+v, %v", ttl, err)
	}
	checkClientAccess(t, m, h.issued, true)
	m.checkRefusedAsRevoked(h.revoked)
	proof := backups.Proof(chain.Keys{h.identity.Recipient().String()}.Fingerprint())
	proven, err := m.member().storage.machine.LedgerGet(time.Now(), proof.Bucket, proof.Key)
	if exported := m.member().certificates.authority.ClusterKeyStatus().Exported; proven == nil || !exported {
		t.Errorf("the restore has used both secrets, but tested: %v, exported: %v, %v", proven, exported, err)
	}
	must(t, m.shutdown())
	return done
}

// checkWrongKey expects the refusal before the replay, which would create the data directory.
func (h mishap) checkWrongKey(t *testing.T) {
	block, _ := pem.Decode(h.clusterKey)
	block.Bytes[0]++
	o, key := testOptions(t, shortDir(t)), pem.EncodeToMemory(block)
	_, err := Restore(o, restore.Options{File: h.chains, Identity: []byte(h.identity.String()), ClusterKey: key})
	if _, missing := os.Stat(o.Config.DataDir); !errors.Is(err, pki.ErrClusterKey) || missing == nil {
		t.Errorf("with a wrong cluster key: %v; the data directory: %v", err, missing)
	}
}

// checkBucket copies the chain to a bucket twice, as if the cluster had forked.
func (h mishap) checkBucket(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", s3server.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	s, o, place := s3server.StartMemory(t), testOptions(t, shortDir(t)), "s3://"+s3server.Bucket+"/p"
	o.Config.BackupS3Endpoint, o.Config.BackupS3CAFile = s.URL, s.CAFile
	bucket, err := backups.OpenObjects(&o.Config, place)
	must(t, err)
	dir := filepath.Dir(h.lastPieces[0])
	first := filepath.Base(dir)
	second := strings.TrimSuffix(first, "1") + "2"
	entries, err := os.ReadDir(dir)
	must(t, err)
	for _, e := range entries {
		content, err := os.ReadFile(filepath.Join(dir, e.Name()))
		for _, chain := range []string{first, second} {
			must(t, errors.Join(err, bucket.Put(t.Context(), chain+"/"+e.Name(), bytes.NewReader(content), int64(len(content)))))
		}
	}
	r := restore.Options{File: place, Identity: []byte(h.identity.String())}
	if _, err := Restore(o, r); !errors.Is(err, restore.ErrWhichBackup) || !strings.Contains(err.Error(), first) || !strings.Contains(err.Error(), second) {
		t.Errorf("two chains: %v", err)
	}
	r.File += "/" + second + "/"
	if done, err := Restore(o, r); err != nil || done.SourceRevision != h.last {
		t.Errorf("%s: %+v, %v", r.File, done, err)
	}

	entries, err = os.ReadDir(h.snapshots)
	must(t, err)
	for _, e := range entries {
		content, err := os.ReadFile(filepath.Join(h.snapshots, e.Name()))
		must(t, errors.Join(err, bucket.Put(t.Context(), "snapshots/"+e.Name(), bytes.NewReader(content), int64(len(content)))))
	}
	r.File, r.AtRevision, o.Config.DataDir = place+"/snapshots", h.good, shortDir(t)
	if _, err := Restore(o, restore.Options{File: r.File}); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "--identity") {
		t.Errorf("%s without an identity: %v", r.File, err)
	}
	if done, err := Restore(o, r); err != nil || done.SourceRevision != h.good || done.Warnings != nil {
		t.Errorf("%s: %+v, %v", r.File, done, err)
	}
}

func TestRestore_GoesBackWithoutRevivingCertificatesOrRevisions(t *testing.T) {
	h := newMishap(t)
	seen := h.last + 1e9
	for _, from := range []string{h.chains, h.snapshots} {
		done := h.check(t, restore.Options{File: from, AtRevision: h.good})
		if done.Revision <= seen || done.Warnings != nil {
			t.Errorf("after clients have seen revision %d: %+v", seen, done)
		}
		seen = done.Revision
		if _, err := Restore(testOptions(t, shortDir(t)), restore.Options{File: from}); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "--identity") {
			t.Errorf("without an identity: %v", err)
		}
	}
	output := filepath.Join(t.TempDir(), "out.db")
	_, err := restore.WriteSnapshot(t.Context(), restore.SourceRequest{
		Name: h.chains, At: restore.Moment{Revision: h.good}, Identities: []age.Identity{h.identity}, Done: new(atomic.Int64), Total: new(atomic.Int64),
	}, output)
	must(t, err)
	if done := h.check(t, restore.Options{File: output}); done.Revision <= seen {
		t.Errorf("a whole snapshot repeats revisions: %+v", done)
	}

	latest := restore.Options{File: h.chains, Identity: []byte(h.identity.String())}
	if done, err := Restore(testOptions(t, shortDir(t)), latest); err != nil || done.SourceRevision != h.last || done.Revision < h.last+1e9 {
		t.Errorf("the latest: %+v, %v", done, err)
	}
	h.checkWrongKey(t)
	h.checkBucket(t)
	must(t, os.WriteFile(h.lastPieces[0], []byte("corrupt"), 0o600))
	piece := filepath.Base(h.lastPieces[0])
	_, err = Restore(testOptions(t, shortDir(t)), latest)
	if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), piece) || !strings.HasSuffix(err.Error(), fmt.Sprint("--at ", h.last-1)) {
		t.Errorf("the latest of a broken chain: %v", err)
	}
	done := h.check(t, restore.Options{File: filepath.Dir(h.lastPieces[0]), AtRevision: h.good, KeepHistory: true})
	if done.Revision != h.good || !strings.Contains(fmt.Sprint(done.Warnings), piece) {
		t.Errorf("before the corrupt piece: %+v", done)
	}

	must(t, os.CopyFS(h.chains, os.DirFS(h.snapshots)))
	latest.File = filepath.Dir(h.lastPieces[0])
	_, err = Restore(testOptions(t, shortDir(t)), latest)
	_, advice, _ := strings.Cut(fmt.Sprint(err), "restore the later snapshot ")
	if _, failed := fmt.Sscanf(advice, "%q", &latest.File); failed != nil || !errors.Is(err, ErrConfig) {
		t.Fatalf("a broken chain beside a later snapshot: %v", err)
	}
	if done, err := Restore(testOptions(t, shortDir(t)), latest); err != nil || done.SourceRevision != h.last || done.Revision < h.last+1e9 {
		t.Errorf("as advised: %+v, %v", done, err)
	}
}
