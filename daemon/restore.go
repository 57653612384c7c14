// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/backup"
	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/backup/s3"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/packaged"
	"github.com/cleatd/cleat/daemon/internal/splitbrain"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// RestoreOptions configures a restore.
type RestoreOptions struct {
	// File is a snapshot of etcd or cleat, or a directory of backups. Of a directory, the
	// backup with the highest revision is restored. Both may be in a bucket, as
	// s3://BUCKET/PREFIX. "-" is standard input.
	File          string
	SkipHashCheck bool             // accept a file without a checksum, such as a copy of etcd's database
	Progress      *RestoreProgress // may be nil
	BumpRevision  int64            // added to the snapshot's revision; all earlier revisions are compacted

	// ClusterKey is the content of the cluster.key that decrypts the CA in the
	// snapshot. If it is nil, the keys of this machine's old members are tried. If none
	// fits, the new cluster creates a new CA.
	ClusterKey []byte

	// Confirm is asked before the data of an old member moves to kept/. If it is nil, a
	// directory with data is refused.
	Confirm func(question string) bool

	datedLater string                    // for RestoreResult
	installKey func(pkiDir string) error // nil if the CA is not kept
}

// RestoreProgress counts the bytes read. Total is 0 until the size of the file is known,
// which is read several times.
type RestoreProgress struct{ Done, Total atomic.Int64 }

// passes returns how often a restore reads its file: for the checksum, the check
// of the contents, and the restore itself.
func (r *RestoreOptions) passes() int64 {
	if r.SkipHashCheck {
		return 2
	}
	return 3
}

// RestoreResult describes the restored cluster.
type RestoreResult struct {
	File            string // the snapshot
	DatedLater      string // a backup that was passed over although its name has a later time
	Voters          int    // of the old cluster
	Cluster, Member uint64 // IDs of the new cluster and of its only member
	Revision        int64
	Changes, Leases int
	Users, Roles    int

	CAKept             bool     // the cluster continues the CA of the snapshot
	CertificateHolders []string // names with a valid certificate of the snapshot's CA
}

// Restore creates a new cluster of one member, with the keys, leases, users and
// roles of a snapshot. It checks the whole file before it writes anything. A
// failure or a crash leaves the old member or the new one; a directory that had
// none does not start until the restore is repeated. Errors that the
// administrator can fix wrap ErrConfig.
func Restore(o Options, r RestoreOptions) (done RestoreResult, err error) {
	if r.Progress == nil {
		r.Progress = new(RestoreProgress)
	}
	m := &offline{process: newProcess(o)}
	var target *replacement
	defer func() {
		if target != nil {
			err = errors.Join(err, target.Close())
		}
	}()
	// Reading the source may take an hour, so the lock comes first. A bad file creates no directory.
	if _, missing := os.Stat(o.Config.DataDir); missing == nil || r.isSpooled() {
		if target, err = m.openReplacement(r.Confirm); err != nil {
			return done, err
		}
	}
	var snapshot *file.Snapshot
	if err := packaged.AsCaller(func() (err error) { snapshot, err = openSnapshot(&o.Config, &r); return err }); err != nil {
		return done, adviseOnSnapshot(err)
	}
	defer func() { err = errors.Join(err, snapshot.Close()) }()
	found, err := backup.Check(snapshot.Reader, r.BumpRevision)
	if err != nil {
		return done, adviseOnSnapshot(fmt.Errorf("%s: %w", r.File, err))
	}
	trust, err := checkCA(snapshot.Reader, r)
	if err != nil {
		return done, adviseOnSnapshot(fmt.Errorf("%s: %w", r.File, err))
	}
	if target == nil {
		if target, err = m.openReplacement(r.Confirm); err != nil {
			return done, err
		}
	}
	if err := target.ask(r.findClusterKey(target.Dir, trust)); err != nil {
		return done, err
	}
	revision, err := m.restoreInto(target.Dir, snapshot.Reader, found, r)
	if err != nil {
		return done, m.toRepeat(err)
	}
	return RestoreResult{
		File: r.File, DatedLater: r.datedLater, Voters: countVoters(snapshot.Reader),
		Cluster: m.dir.ClusterID(), Member: m.dir.MemberID(), Revision: revision,
		Changes: found.Changes, Leases: len(found.Leases), Users: len(found.Auth.Users), Roles: len(found.Auth.Roles),
		CAKept: r.installKey != nil, CertificateHolders: trust.Holders(),
	}, nil
}

// findClusterKey sets r.installKey, or returns a warning. It prefers this machine's keys to
// r.ClusterKey, so that a key that systemd provides never reaches the disk in plain text.
func (r *RestoreOptions) findClusterKey(dir *datadir.Dir, trust *pki.Backup) (warning string) {
	path, _ := credential.Path(credential.ClusterKey)
	provided, _ := os.ReadFile(path) // usually there is none
	if trust.CheckClusterKey(provided) == nil {
		r.installKey = func(string) error { return nil }
		return ""
	}
	for _, text := range dir.ClusterKeys() { // after a rotation, the credential seals the key in the file
		if trust.CheckClusterKey(slices.Concat(provided, []byte("\n"), text)) == nil {
			r.installKey = func(to string) error {
				return errors.Join(durable.MkdirAll(to), durable.WriteFile(filepath.Join(to, "cluster.key"), text))
			}
			return ""
		}
	}
	if r.ClusterKey != nil {
		r.installKey = func(to string) error { return pki.InstallClusterKey(to, r.ClusterKey) }
		return ""
	}
	return " No cluster key on this machine fits the snapshot: without --cluster-key, every client of the cluster CA needs a new certificate."
}

// restoreInto builds the new member beside the old one, and then replaces that.
func (m *offline) restoreInto(target *datadir.Dir, snapshot *file.Reader, found backup.Contents, r RestoreOptions) (int64, error) {
	var err error
	if m.dir, err = target.BeginRestore(m.config().RaftLog); err != nil {
		return 0, err
	}
	var revision int64
	err = m.unlessFatal(func() error {
		return m.withStorage(func() (err error) {
			revision, err = m.restore(snapshot, found, r)
			return err
		})
	})
	if err != nil {
		_ = target.AbortRestore() // the next start or restore deletes the rest
		return 0, err
	}
	return revision, target.FinishRestore(m.dir)
}

func countVoters(snapshot *file.Reader) (n int) {
	_ = snapshot.Walk(file.Members, func(_, value []byte) error { // the count is only advice
		var m struct{ IsLearner bool }
		if json.Unmarshal(value, &m) == nil && !m.IsLearner {
			n++
		}
		return nil
	})
	return n
}

func adviseOnSnapshot(err error) error {
	for _, known := range []struct {
		err    error
		advice string
	}{
		{file.ErrNoChecksum, "; if it is such a copy, use --skip-hash-check"},
		{file.ErrNotSnapshot, "; use an uncompressed file from cleatctl snapshot save or etcdctl snapshot save"},
		{file.ErrDamaged, "; copy it again, or use an older one"},
		{backup.ErrNewerVersion, "; install a newer cleatd"},
		{backup.ErrRevisionBump, "; use a smaller --bump-revision"},
		{pki.ErrNoCA, ": it is from etcd or an old version of cleat; without --cluster-key the new cluster creates a new CA"},
		{pki.ErrClusterKey, "; --cluster-key needs the key that was in use when the snapshot was saved"},
		{pki.ErrSealed, "; copy it again, or use an older one"},
		{pki.ErrFormat, "; install a newer cleatd"},
		{errWhichBackup, ""},
		{s3.ErrNoKeys, ""},
		{os.ErrNotExist, ""},
		{os.ErrPermission, ""},
	} {
		if errors.Is(err, known.err) {
			return fmt.Errorf("%w: %w%s", ErrConfig, err, known.advice)
		}
	}
	return err
}

// restore fills the store and begins the raft log with the entry that names the
// new cluster. The log lacks the restored data, so members that join later start
// with a checkpoint.
func (m *offline) restore(snapshot *file.Reader, found backup.Contents, r RestoreOptions) (revision int64, err error) {
	if revision, err = backup.Restore(snapshot, found, m.store, m.machine, r.BumpRevision); err != nil {
		return 0, err
	}
	if err := m.restoreLedger(snapshot, r.installKey); err != nil {
		return 0, err
	}
	if err := splitbrain.NoteRestore(m.machine, m.dir.ClusterID(), found.Members); err != nil {
		return 0, err
	}
	_, err = raft.Recover(m.raftConfig(), replica.Machine{Machine: m.machine}, state.FormCommand(m.dir.ClusterID()))
	return revision, err
}

// checkCA reads what the snapshot has of the CA, and checks that the cluster key
// decrypts it.
func checkCA(snapshot *file.Reader, r RestoreOptions) (*pki.Backup, error) {
	found, now := pki.NewBackup(), time.Now()
	err := backup.WalkLedger(snapshot, func(i state.LedgerItem) error {
		found.Scan(i.Bucket, i.Key, i.Value, now)
		return nil
	})
	if err == nil && r.ClusterKey != nil {
		err = found.CheckClusterKey(r.ClusterKey)
	}
	return found, err
}

// restoreLedger restores the CA and installs its cluster key, or without a key, only what
// does not depend on the CA. The member gets its certificate at the first start.
func (m *offline) restoreLedger(snapshot *file.Reader, installKey func(string) error) error {
	if installKey == nil {
		return backup.RestoreLedger(snapshot, m.machine, func(i state.LedgerItem) bool { return pki.RestorableWithoutCA(i.Bucket) })
	}
	err := backup.RestoreLedger(snapshot, m.machine, func(i state.LedgerItem) bool { return pki.Restorable(i.Bucket) })
	return errors.Join(err, installKey(m.pkiDir()))
}
