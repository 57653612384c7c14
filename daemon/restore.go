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
	"github.com/cleatd/cleat/daemon/internal/backups"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/handover"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/internal/source"
	"github.com/cleatd/cleat/daemon/internal/splitbrain"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/agefile"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/usertext"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// RestoreOptions configures a restore.
type RestoreOptions struct {
	// File is a snapshot of etcd or cleat, a chain of continuous backups, or a directory of
	// these. Of a directory, the backup with the highest revision is restored, and of several
	// clusters that of the replaced member. All may be in a bucket, as s3://BUCKET/PREFIX. "-"
	// is standard input.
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
	AddedRevocations   int      // from other histories and the replaced directory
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
	m := &offline{Process: newProcess(o)}
	var target *handover.Replacement
	defer func() {
		if target != nil {
			err = errors.Join(err, target.Close())
		}
	}()
	lock := sync.OnceValues(func() (_ string, err error) {
		target, err = handover.OpenReplacement(m.Process, r.Confirm)
		return datadir.ScratchPath(o.Config.DataDir), err
	})
	// Reading the source may take an hour, so the lock comes first. A bad file creates no directory.
	var replaced *datadir.Dir
	if _, missing := os.Stat(o.Config.DataDir); missing == nil {
		if _, err := lock(); err != nil {
			return done, err
		}
		replaced = target.Dir
	}
	snapshot, err := r.openSource(&o.Config, replaced, lock)
	if err != nil {
		return done, source.Advise(err)
	}
	defer snapshot.Close()
	found, err := r.check(snapshot)
	if err != nil {
		return done, source.Advise(fmt.Errorf("%s: %w", snapshot.Name, err))
	}
	if _, err := lock(); err != nil {
		return done, err
	}
	r.installKey = r.findClusterKey(target.Dir, snapshot.CA)
	if err := target.Ask(r.caveats(snapshot)); err != nil {
		return done, err
	}
	revision, err := m.restoreInto(target.Dir, snapshot, found, r)
	if err != nil {
		return done, m.ToRepeat(err)
	}
	return RestoreResult{
		File: snapshot.Name, DatedLater: snapshot.DatedLater, Voters: countVoters(snapshot.Reader),
		Cluster: m.Dir.ClusterID(), Member: m.Dir.MemberID(), Revision: revision,
		Changes: found.Changes, Leases: len(found.Leases), Users: len(found.Auth.Users), Roles: len(found.Auth.Roles),
		SourceRevision: found.Revision, SourceTime: snapshot.Reached.Time, Warnings: snapshot.Warnings,
		CAKept: r.installKey != nil, CertificateHolders: snapshot.CA.Holders(), AddedRevocations: snapshot.Revocations,
	}, nil
}

// openSource reads the replaced directory, which may be nil, and then the source.
func (r *RestoreOptions) openSource(c *settings.Config, replaced *datadir.Dir, scratch func() (string, error)) (_ *source.Result, err error) {
	request := source.Request{
		Name: r.File, At: source.Moment{Revision: r.AtRevision, Time: r.AtTime}, SkipHashCheck: r.SkipHashCheck, ClusterKey: r.ClusterKey,
		Config: c, Done: &r.Progress.Done, Total: &r.Progress.Total, Scratch: scratch,
		Opens: func(ca *pki.Backup) bool {
			if r.ClusterKey != nil {
				return ca.CheckClusterKey(r.ClusterKey) == nil
			}
			return r.findClusterKey(replaced, ca) != nil
		},
	}
	if r.Identity != nil {
		request.Identities, err = agefile.ParseIdentities(r.Identity)
		if err != nil {
			return nil, fmt.Errorf("%w: identity: %w", ErrConfig, err)
		}
	}
	if replaced != nil {
		request.Member, err = source.ReadMember(context.Background(), replaced)
		if err != nil {
			return nil, err
		}
	}
	return source.Open(context.Background(), request)
}

// check reads the whole snapshot, and sets r.BumpRevision if the source calls for one.
func (r *RestoreOptions) check(snapshot *source.Result) (backup.Contents, error) {
	found, err := backup.Check(snapshot.Reader, r.BumpRevision)
	if err != nil {
		return found, err
	}
	if r.BumpRevision == 0 && !r.KeepHistory && snapshot.Start > 0 {
		if snapshot.Start > 1<<60 { // a file's name may have any number
			return found, fmt.Errorf("%w to %d", backup.ErrRevisionBump, snapshot.Start)
		}
		r.BumpRevision = max(snapshot.Start-found.Revision, 1)
	}
	if r.ClusterKey != nil {
		err = snapshot.CA.CheckClusterKey(r.ClusterKey)
	}
	return found, err
}

// findClusterKey returns what installs the key of a CA, or nil. It prefers this machine's keys to
// r.ClusterKey, so that a key that systemd provides never reaches the disk in plain text. dir may be nil.
func (r *RestoreOptions) findClusterKey(dir *datadir.Dir, trust *pki.Backup) func(pkiDir string) error {
	path, _ := credential.Path(credential.ClusterKey)
	provided, _ := os.ReadFile(path) // usually there is none
	if trust.CheckClusterKey(provided) == nil {
		return func(string) error { return nil }
	}
	var saved [][]byte
	if dir != nil {
		saved = dir.ClusterKeys()
	}
	for _, text := range saved { // after a rotation, the credential seals the key in the file
		if trust.CheckClusterKey(slices.Concat(provided, []byte("\n"), text)) == nil {
			return func(to string) error {
				return errors.Join(durable.MkdirAll(to), durable.WriteFile(filepath.Join(to, "cluster.key"), text))
			}
		}
	}
	if r.ClusterKey == nil {
		return nil
	}
	return func(to string) error { return pki.InstallClusterKey(to, r.ClusterKey) }
}

// caveats returns what a person must know before the old member is replaced.
func (r *RestoreOptions) caveats(snapshot *source.Result) (text string) {
	for _, warning := range snapshot.Warnings {
		text += " Warning: " + usertext.Line(warning) + "."
	}
	if r.installKey == nil {
		text += " No cluster key on this machine fits the snapshot: without --cluster-key, every client of the cluster CA needs a new certificate."
	}
	return text
}

// restoreInto builds the new member beside the old one, and then replaces that.
func (m *offline) restoreInto(target *datadir.Dir, snapshot *source.Result, found backup.Contents, r RestoreOptions) (int64, error) {
	var err error
	m.Dir, err = target.BeginRestore(m.Config().RaftLog)
	if err != nil {
		return 0, err
	}
	var revision int64
	err = m.UnlessFatal(func() error {
		return m.withStorage(func() (err error) {
			revision, err = m.restore(snapshot, found, r)
			return err
		})
	})
	if err != nil {
		_ = target.AbortRestore() // the next start or restore deletes the rest
		return 0, err
	}
	return revision, target.FinishRestore(m.Dir)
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
func (m *offline) restore(snapshot *source.Result, found backup.Contents, r RestoreOptions) (revision int64, err error) {
	revision, err = backup.Restore(snapshot.Reader, found, m.store, m.machine, r.BumpRevision)
	if err != nil {
		return 0, err
	}
	if err := m.restoreLedger(snapshot, r); err != nil {
		return 0, err
	}
	if err := splitbrain.NoteRestore(m.machine, m.Dir.ClusterID(), found.Members); err != nil {
		return 0, err
	}
	_, err = raft.Recover(m.RaftConfig(), replica.Machine{Machine: m.machine}, state.FormCommand(m.Dir.ClusterID()))
	return revision, err
}

// restoreLedger restores the CA and installs its cluster key, or without a key, only what
// does not depend on the CA. The member gets its certificate at the first start.
func (m *offline) restoreLedger(snapshot *source.Result, r RestoreOptions) error {
	var items []state.LedgerItem
	restorable := pki.RestorableWithoutCA
	if r.installKey != nil {
		restorable = pki.Restorable
		for _, op := range snapshot.CA.ExportRecord(r.ClusterKey != nil, time.Now()) {
			items = append(items, source.Item(op))
		}
	}
	items = append(items, snapshot.Proofs...)
	for i := range snapshot.Ledger.Items {
		if restorable(i.Bucket) || backups.IsProof(i) {
			items = append(items, i)
		}
	}
	err := m.machine.LoadLedger(func(add func(state.LedgerItem) error) error {
		for _, i := range items {
			if err := add(i); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil || r.installKey == nil {
		return err
	}
	return r.installKey(m.PKIDir())
}

// offline is a member that does not run, for a recovery or a restore.
type offline struct {
	*process.Process
	store   *kv.Store
	machine *state.Machine
}

func (m *offline) withStorage(use func() error) error {
	return m.WithStorage(func(s process.Storage) error {
		m.store = s.Store
		m.machine = s.Machine
		return use()
	})
}
