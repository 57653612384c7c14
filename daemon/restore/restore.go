// SPDX-License-Identifier: Apache-2.0

// Package restore creates a new cluster of one member: from a backup, or from a surviving member of
// a cluster that has lost its quorum (recover.go).
//
// [Run] restores a backup into a data directory whose cleatd is stopped.
// The old member is the directory's current member, if any.
//
//  1. Lock the directory, if it exists.
//  2. Choose the backup, and turn it into one snapshot (source_doc.go).
//  3. Read and check the whole snapshot.
//  4. Look for the cluster key of the snapshot's CA (clusterkey.go).
//  5. Ask whether the old member may be replaced.
//  6. Build the new member beside the old one (load.go).
//  7. Put it in the place of the old one, whose data moves to kept/.
//
// A restore refuses before step 6 if
//
//   - the directory is locked, because cleatd or another command uses it;
//   - the directory has data or an agent, and nobody confirms their replacement;
//   - the snapshot fails its check, which would otherwise show only after a part of it is loaded;
//   - the revision cannot be bumped as far as asked or needed; or
//   - a cluster key was given and does not open the CA. The administrator means to keep that CA,
//     and a new one would lock out every client.
//
// The invariant: a failure or a crash leaves the old member or the new one, never a mixture. One
// rename in step 7 decides which. If a directory without an old member has reached step 6, it does
// not start until the restore is repeated, because a bootstrap could found an empty cluster in it.
//
// The new cluster and its member have new IDs, so no member of the backup's cluster can take part
// in it. Package fence looks for those, and for other restores of the same cluster. Package
// backup loads the keys, and package datadir does the renames.
package restore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/internal/usertext"
	"github.com/cleatd/cleat/pki"
)

// restorer has what the steps of one restore find out.
type restorer struct {
	process *process.Process
	options Options

	lock   func() error         // sets target at its first call; later calls repeat the result
	target *process.Replacement // nil until the directory is locked

	replaced StoredMember    // step 2; zero without an old member
	snapshot *Source         // step 2
	contents backup.Contents // step 3
	bump     int64           // step 3; what is added to the revision
	key      *clusterKey     // step 4; nil if the new cluster creates a new CA
}

// Run restores into the data directory of a process that has opened nothing yet. Errors that the
// administrator can fix wrap settings.ErrConfig.
func Run(p *process.Process, o Options) (_ Result, err error) {
	if o.Progress == nil {
		o.Progress = new(Progress)
	}
	r := &restorer{process: p, options: o}
	r.lock = sync.OnceValue(func() (err error) {
		r.target, err = process.OpenReplacement(p, o.Confirm)
		return err
	})
	defer func() {
		if r.target != nil {
			err = errors.Join(err, r.target.Close())
		}
	}()
	return r.run()
}

func (r *restorer) run() (Result, error) {
	replaced, err := r.lockExisting()
	if err != nil {
		return Result{}, err
	}
	r.snapshot, err = r.openSource(replaced)
	if err != nil {
		return Result{}, Advise(err)
	}
	defer r.snapshot.Close()
	if err := r.checkSnapshot(); err != nil {
		return Result{}, Advise(fmt.Errorf("%s: %w", r.snapshot.Name, err))
	}
	if err := r.lock(); err != nil {
		return Result{}, err
	}
	r.key = findClusterKey(r.snapshot.CA, r.target.Dir, r.options.ClusterKey)
	if err := r.target.Ask(r.caveats()); err != nil {
		return Result{}, err
	}
	revision, err := r.replaceMember()
	if err != nil {
		return Result{}, r.process.ToRepeat(err)
	}
	return r.result(revision), nil
}

// lockExisting locks the data directory, or returns nil if there is none.
//
// The lock comes first because reading the source may take an hour, which a refusal would waste,
// and because the old member has a say in which backup is chosen. But the lock creates a missing
// directory, so that is left until it is needed: a mistyped file name should leave nothing behind.
func (r *restorer) lockExisting() (*datadir.Dir, error) {
	if _, err := os.Stat(r.process.Config().DataDir); err != nil {
		return nil, nil // the lock reports any other cause than absence later
	}
	if err := r.lock(); err != nil {
		return nil, err
	}
	return r.target.Dir, nil
}

// openSource reads the replaced directory, which may be nil, and then the source.
func (r *restorer) openSource(replaced *datadir.Dir) (_ *Source, err error) {
	o := r.options
	request := SourceRequest{
		Name:          o.File,
		At:            Moment{Revision: o.AtRevision, Time: o.AtTime},
		SkipHashCheck: o.SkipHashCheck,
		ClusterKey:    o.ClusterKey,
		Opens:         func(ca *pki.Backup) bool { return canOpen(ca, replaced, o.ClusterKey) },
		Config:        r.process.Config(),
		Done:          &o.Progress.Done,
		Total:         &o.Progress.Total,
		Scratch:       r.lockScratch,
	}
	if o.Identity != nil {
		request.Identities, err = agefile.ParseIdentities(o.Identity)
		if err != nil {
			return nil, fmt.Errorf("%w: identity: %w", settings.ErrConfig, err)
		}
	}
	if replaced != nil {
		r.replaced, err = readStoredMember(context.Background(), replaced)
		if err != nil {
			return nil, err
		}
		request.Member = r.replaced
	}
	return OpenSource(context.Background(), request)
}

// lockScratch returns a path for temporary files. It is in the data directory, where whoever gets
// the lock deletes it, so it must not be used without the lock.
func (r *restorer) lockScratch() (string, error) {
	err := r.lock()
	return datadir.ScratchPath(r.process.Config().DataDir), err
}

// checkSnapshot is step 3. It sets contents and bump.
func (r *restorer) checkSnapshot() (err error) {
	r.contents, err = backup.Check(r.snapshot.Reader, r.options.BumpRevision)
	if err != nil {
		return err
	}
	r.bump, err = r.chooseBump(time.Now())
	if err != nil {
		return err
	}
	if r.options.ClusterKey != nil {
		return r.snapshot.CA.CheckClusterKey(r.options.ClusterKey)
	}
	return nil
}

// chooseBump returns what is added to the revision of the snapshot. The restored cluster begins a
// new history, as [state.FirstRevision] explains, unless the administrator keeps the revision.
//
// An amount that the administrator has chosen counts only if it leads above all known revisions. A
// script with a fixed amount would otherwise repeat those of an earlier restore.
func (r *restorer) chooseBump(now time.Time) (int64, error) {
	chosen, revision := r.options.BumpRevision, r.contents.Revision
	known := max(r.snapshot.Highest, revision)
	if chosen == 0 && r.options.KeepHistory || chosen > known-revision {
		return chosen, nil
	}
	if known > state.MaxKnownRevision {
		return 0, fmt.Errorf("%w above %d", backup.ErrRevisionBump, known)
	}
	if chosen > 0 {
		r.warn("--bump-revision %d does not lead above revision %d, which was used already, so the revision is raised further",
			chosen, known)
	}
	if known >= state.ClockRevision(now) {
		r.warn("revision %d is too high for the time of this machine, so a clock may be wrong: "+
			"the revisions of an earlier restore that saved no backup may repeat", known)
	}
	return state.FirstRevision(known, now) - revision, nil
}

func (r *restorer) warn(format string, args ...any) {
	r.snapshot.Warnings = append(r.snapshot.Warnings, fmt.Sprintf(format, args...))
}

// caveats returns what a person must know before the old member is replaced.
func (r *restorer) caveats() (text string) {
	for _, warning := range r.snapshot.Warnings {
		text += " Warning: " + usertext.Line(warning) + "."
	}
	if r.key == nil {
		text += " No cluster key on this machine fits the snapshot: " +
			"without --cluster-key, every client of the cluster CA needs a new certificate."
	}
	return text
}

func (r *restorer) result(revision int64) Result {
	// The snapshot lacks the machines that joined after its moment. The old member lacks the others
	// if it is new, or the result of an earlier attempt.
	voters := max(countVoters(r.snapshot.Reader), r.replaced.Voters)
	return Result{
		File:               r.snapshot.Name,
		DatedLater:         r.snapshot.DatedLater,
		Voters:             voters,
		Cluster:            r.process.Dir.ClusterID(),
		Member:             r.process.Dir.MemberID(),
		Revision:           revision,
		Changes:            r.contents.Changes,
		Leases:             len(r.contents.Leases),
		Users:              len(r.contents.Auth.Users),
		Roles:              len(r.contents.Auth.Roles),
		SourceRevision:     r.contents.Revision,
		SourceTime:         r.snapshot.Reached.Time,
		Warnings:           r.snapshot.Warnings,
		CAKept:             r.key != nil,
		CertificateHolders: r.snapshot.CA.Holders(),
		AddedRevocations:   r.snapshot.Revocations,
	}
}

// countVoters ignores errors, because the count is only advice.
func countVoters(snapshot *file.Reader) (n int) {
	_ = snapshot.Walk(file.Members, func(_, value []byte) error {
		var m struct{ IsLearner bool }
		err := json.Unmarshal(value, &m)
		if err == nil && !m.IsLearner {
			n++
		}
		return nil
	})
	return n
}
