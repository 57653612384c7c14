// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/backup"
	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/source"
	"github.com/cleatd/cleat/daemon/internal/splitbrain"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/agefile"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// RestoreOptions configures a restore.
type RestoreOptions struct {
	// File is a snapshot of etcd or cleat, a chain of continuous backups, or a directory of
	// these. Of a directory, the backup with the highest revision is restored. All may be in
	// a bucket, as s3://BUCKET/PREFIX. "-" is standard input.
	File          string
	SkipHashCheck bool             // accept a file without a checksum, such as a copy of etcd's database
	Progress      *RestoreProgress // may be nil
	BumpRevision  int64            // added to the snapshot's revision; all earlier revisions are compacted

	// AtRevision or AtTime selects an earlier moment than the latest. Then, and for a chain,
	// a BumpRevision of zero means far above all backups, unless KeepHistory is set.
	AtRevision  int64
	AtTime      time.Time
	KeepHistory bool

	Identity []byte // the content of the age identity file that decrypts the backup

	// ClusterKey is the content of the cluster.key that decrypts the CA in the
	// snapshot. If it is nil, the keys of this machine's old members are tried. If none
	// fits, the new cluster creates a new CA.
	ClusterKey []byte

	// Confirm is asked before the data of an old member moves to kept/. If it is nil, a
	// directory with data is refused.
	Confirm func(question string) bool

	installKey func(pkiDir string) error // nil if the CA is not kept
}

// RestoreProgress counts the bytes read. Total is 0 until the size of the file is known,
// which is read several times.
type RestoreProgress struct{ Done, Total atomic.Int64 }

// revisionMargin exceeds what a cluster can have written after its last backup. It grows faster
// than a cluster writes, so a restore also starts above an earlier one that saved no backup.
func revisionMargin() int64 {
	return max(1e9, int64(time.Since(time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC))/(10*time.Microsecond)))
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

	SourceRevision int64     // before the bump
	SourceTime     time.Time // of that revision; zero if it is unknown, or a whole snapshot was restored
	Warnings       []string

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
	lock := sync.OnceValues(func() (_ string, err error) {
		target, err = m.openReplacement(r.Confirm)
		return datadir.ScratchPath(o.Config.DataDir), err
	})
	// Reading the source may take an hour, so the lock comes first. A bad file creates no directory.
	if _, missing := os.Stat(o.Config.DataDir); missing == nil {
		if _, err := lock(); err != nil {
			return done, err
		}
	}
	snapshot, err := r.openSource(&o.Config, lock)
	if err != nil {
		return done, source.Advise(err)
	}
	defer snapshot.Close()
	found, trust, err := r.check(snapshot)
	if err != nil {
		return done, source.Advise(fmt.Errorf("%s: %w", snapshot.Name, err))
	}
	if _, err := lock(); err != nil {
		return done, err
	}
	if err := target.ask(r.findClusterKey(target.Dir, trust)); err != nil {
		return done, err
	}
	revision, err := m.restoreInto(target.Dir, snapshot.Reader, found, r)
	if err != nil {
		return done, m.toRepeat(err)
	}
	return RestoreResult{
		File: snapshot.Name, DatedLater: snapshot.DatedLater, Voters: countVoters(snapshot.Reader),
		Cluster: m.dir.ClusterID(), Member: m.dir.MemberID(), Revision: revision,
		Changes: found.Changes, Leases: len(found.Leases), Users: len(found.Auth.Users), Roles: len(found.Auth.Roles),
		SourceRevision: found.Revision, SourceTime: snapshot.Reached.Time, Warnings: snapshot.Warnings,
		CAKept: r.installKey != nil, CertificateHolders: trust.Holders(),
	}, nil
}

func (r *RestoreOptions) openSource(c *settings.Config, scratch func() (string, error)) (_ *source.Result, err error) {
	request := source.Request{
		Name: r.File, At: source.Moment{Revision: r.AtRevision, Time: r.AtTime}, SkipHashCheck: r.SkipHashCheck,
		Config: c, Done: &r.Progress.Done, Total: &r.Progress.Total, Scratch: scratch,
	}
	if r.Identity != nil {
		if request.Identities, err = agefile.ParseIdentities(r.Identity); err != nil {
			return nil, fmt.Errorf("%w: identity: %w", ErrConfig, err)
		}
	}
	return source.Open(context.Background(), request)
}

// check reads the whole snapshot, and sets r.BumpRevision if the source calls for one.
func (r *RestoreOptions) check(snapshot *source.Result) (backup.Contents, *pki.Backup, error) {
	found, err := backup.Check(snapshot.Reader, r.BumpRevision)
	if err != nil {
		return found, nil, err
	}
	if r.BumpRevision == 0 && !r.KeepHistory && snapshot.Highest > 0 {
		if snapshot.Highest > 1<<60 { // a file's name may have any number
			return found, nil, fmt.Errorf("%w above %d", backup.ErrRevisionBump, snapshot.Highest)
		}
		r.BumpRevision = max(snapshot.Highest-found.Revision, 0) + revisionMargin()
	}
	trust, err := checkCA(snapshot.Reader, *r)
	return found, trust, err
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
