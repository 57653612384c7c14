// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

// A recovery makes one surviving member a new cluster, after the quorum of its old cluster
// is permanently lost.
//
// The member keeps its ID and its data, and applies its whole log, including the entries that it
// does not know to be committed. The cluster gets a new ID, so that the other members cannot take
// part in it if they come back. Writes that the member has not received are lost, so the cluster
// begins a new history; see [state.FirstRevision].
//
// There are two ways in, which end in the same steps:
//
//	cleatd recover   ─ [RecoverStopped] ──────────────────────────────────────┐
//	cleatctl recover ─ [RunningRecovery.Recover] ─ asks the others ─ restart ─┤
//	                                                                          ▼
//	    1. refuse a member that has never had its cluster's data
//	    2. refuse a member whose backup is ahead of its log (recover_backups.go)
//	    3. keep a removed member from joining its old cluster again
//	    4. apply the log, note the old members, and apply one entry with the revocations
//	       of the backups and the new cluster ID
//	    5. write the new cluster ID to member.json
//
// A running member takes step 2 before its restart, so that it can respond with the result.
//
// The invariant: the new cluster has every entry of this member's log, however often the steps
// are interrupted and repeated. A member that they have begun to change does not start until they
// are complete. So a repetition is never refused for its backup. It reads the revocations again,
// unless the new cluster is durable, which then has them.
//
// Only a running member can ask the others, so only its recovery is refused while the cluster
// commits, or while a reachable member has a newer log (recover_logs.go). For a stopped member, the
// administrator must compare the logs; see [ReadLogEnd]. Neither way knows the log of a member that
// is unreachable.
//
// Package raft rewrites the log. Package fence makes an old member stop writing once it
// finds the recovered one.

// RecoverOptions configures a recovery.
type RecoverOptions struct {
	// IgnoreNewerBackup recovers a member although a backup has changes that its log lacks.
	IgnoreNewerBackup bool

	// Warn is told what the backups may have and the new cluster will lack. It is called before the
	// member is changed, so that no interruption suppresses a warning. It may be nil.
	Warn func(string)

	survey *survey // of a running member; nil: step 2 is still to be taken
}

// RecoverResult describes the cluster after a recovery.
type RecoverResult struct {
	Cluster, Member uint64 // IDs of the new cluster and of its only member
	Revision        int64
	Format          uint32         // of its data; the first start upgrades it to the newest that its version supports
	Log             raft.LogEnd    // of the old cluster; zero if an interrupted recovery had applied it
	Unconfirmed     uint64         // applied entries that were not known to be committed
	Removed         []state.Member // the members of the old cluster except this one
}

// IncompleteMember is the refusal of a member that has joined, but has not received the log up to
// its own admission.
//
// Such a member has the certificates of the cluster, and so its clients would trust it. But it
// lacks writes that were acknowledged before it joined, and may have none at all. Its recovery
// would pass off a cluster without the keys, users and revocations as the old one.
const IncompleteMember = "this member has joined, but has not got its cluster's data yet, " +
	"so its recovery would lose acknowledged writes: recover another member; " +
	"if none is left, restore a backup, or what cleatd salvage saves of a directory in kept/"

// RecoverStopped recovers the member in the data directory of a process that has opened nothing yet.
// Errors that the administrator can fix wrap settings.ErrConfig.
func RecoverStopped(p *process.Process, o RecoverOptions) (_ RecoverResult, err error) {
	// OpenDataDir would create a directory at a mistyped path.
	if _, err := os.Stat(filepath.Join(p.Config().DataDir, "member.json")); err != nil {
		return RecoverResult{}, settings.Refusef("there is no member to recover: %v", err)
	}
	if err := p.OpenDataDir(); err != nil {
		return RecoverResult{}, err
	}
	defer func() { err = errors.Join(err, p.Dir.Close()) }()
	if p.Dir.IsAgent() {
		return RecoverResult{}, settings.Refusef("%s belongs to an agent, which has no data to recover", p.Dir.Path())
	}
	if !raft.HasFiles(p.RaftDir()) {
		return RecoverResult{}, settings.Refusef("there is no member to recover: %s has no raft log", p.Dir.Path())
	}
	var recovered RecoverResult // must not be read after an error, because Apply may still run then
	err = p.UnlessFatal(func() (err error) {
		recovered, err = ApplyRecovery(p, o)
		return err
	})
	if err != nil {
		return RecoverResult{}, p.ToRepeat(err)
	}
	return recovered, nil
}

// ReadLogEnd returns the end of a stopped member's log, by which the member to recover is chosen.
// It leaves the member as it is.
func ReadLogEnd(c *settings.Config, log *slog.Logger) (_ raft.LogEnd, err error) {
	dir, err := datadir.OpenAsIs(c.DataDir, c.RaftLog)
	if err != nil {
		return raft.LogEnd{}, err
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	return raft.ReadLogEnd(raft.Config{
		Dir:      filepath.Join(dir.Path(), "raft"),
		Member:   dir.MemberID(),
		LogStore: c.RaftLog,
		Logger:   log,
	})
}

// ApplyRecovery takes the steps at the top of this file, while only the data directory is open. It may
// never return after a fatal error; see [process.Process.WithStorage].
func ApplyRecovery(p *process.Process, o RecoverOptions) (RecoverResult, error) {
	var r RecoverResult
	err := p.WithStorage(func(s process.Storage) (err error) {
		r, err = stoppedMember{p, s, o}.recover()
		return err
	})
	return r, err
}

// stoppedMember is a member whose storage is open, and whose log is not.
type stoppedMember struct {
	*process.Process
	process.Storage
	options RecoverOptions
}

func (m stoppedMember) recover() (RecoverResult, error) {
	inState, err := m.Machine.Cluster()
	if err != nil {
		return RecoverResult{}, err
	}
	// A recovery changes the cluster ID in the state first, and in member.json last. So two
	// different IDs show a recovery that was interrupted in between, which only has to be finished.
	//
	// A state without an ID shows no such thing. Its member has crashed before the first flush of
	// the store, and has everything in its log. To "finish" its recovery would skip that log, and
	// write the ID zero to member.json.
	interrupted := inState != 0 && inState != m.Dir.ClusterID()

	r := RecoverResult{Cluster: inState, Member: m.Dir.MemberID()}
	if interrupted {
		err = raft.FinishRecovery(m.RaftConfig(), m.replica())
	} else {
		r, err = m.forceNewCluster()
	}
	if err != nil {
		return RecoverResult{}, err
	}
	r.Revision = m.Store.Revision()
	r.Format = m.Machine.Format()
	if err := m.Dir.SetCluster(r.Cluster); err != nil {
		return RecoverResult{}, err
	}
	m.Log.Warn("recovered as a new single-member cluster; writes that this member had not received are lost",
		"cluster", hexid.Padded(r.Cluster), "member", hexid.Padded(r.Member),
		"revision", r.Revision, "removed", len(r.Removed))
	return r, nil
}

// forceNewCluster takes steps 1 to 4. Its result lacks the revision and the format.
func (m stoppedMember) forceNewCluster() (RecoverResult, error) {
	if err := m.checkComplete(); err != nil {
		return RecoverResult{}, err
	}
	found, err := m.checkBackups()
	if err != nil {
		return RecoverResult{}, err
	}
	// A removed member may be set to join its cluster again at its next start, which replaces its
	// data. If this recovery is interrupted, that must not happen to what may be the last copy.
	if err := m.Dir.SuspendRemoval(); err != nil {
		return RecoverResult{}, err
	}
	r := RecoverResult{Cluster: cluster.NewID(), Member: m.Dir.MemberID()}
	first := state.FirstRevision(max(m.Store.Revision(), found.highestRevision()), time.Now())
	command := state.RecoverCommand(r.Cluster, r.Member, first)
	recorder := &memberRecorder{Machine: m.replica(), dir: m.Dir, survey: found, command: command}
	done, err := raft.Recover(m.RaftConfig(), recorder, recorder.command)
	if recorder.err != nil { // raft knows only that the command was not applied
		return RecoverResult{}, recorder.err
	}
	if err != nil {
		return RecoverResult{}, err
	}
	r.Log = raft.LogEnd{Term: done.LastTerm, Index: done.Last}
	r.Unconfirmed = countUnapplied(done.Applied, done.Last)
	for _, old := range recorder.members {
		if old.ID != r.Member {
			r.Removed = append(r.Removed, old)
		}
	}
	return r, nil
}

// checkComplete refuses a member that is described at IncompleteMember.
//
// A founder has had its cluster's data from the beginning. A member that has joined has it once its
// admission is in its state, or in the part of its log that the recovery will apply. The state
// alone cannot decide, because a crash may have left it far behind the log.
func (m stoppedMember) checkComplete() error {
	isFounder := m.Dir.Joined() == nil
	if isFounder || m.Machine.KnowsMember(m.Dir.MemberID()) {
		return nil
	}
	admissionInLog, err := raft.LogAdds(m.RaftConfig(), m.replica())
	if err != nil {
		return err
	}
	if !admissionInLog {
		return settings.Refusef("data directory %s: %s", m.Dir.Path(), IncompleteMember)
	}
	return nil
}

// checkBackups is step 2.
func (m stoppedMember) checkBackups() (found *survey, err error) {
	if m.options.survey != nil {
		return m.options.survey, nil
	}
	if len(targetsOf(m.Config())) == 0 {
		return new(survey), nil
	}
	// A salvage leaves the same marker as a recovery, but nobody has decided to recover then.
	isRepetition := raft.IsRecovering(m.RaftDir()) && !m.Store.Salvaging()
	ignoreNewer := m.options.IgnoreNewerBackup || isRepetition
	var surveyErr error
	err = raft.ReadLog(m.RaftConfig(), m.replica(), func(log raft.LogReader) {
		found, surveyErr = surveyBackups(context.Background(), m.Process, m.Machine, log, ignoreNewer)
	})
	if err := cmp.Or(surveyErr, err); err != nil {
		return nil, err
	}
	if m.options.Warn != nil {
		for _, warning := range found.warnings {
			m.options.Warn(warning)
		}
	}
	return found, nil
}

func (m stoppedMember) replica() cluster.Machine { return cluster.Machine{Machine: m.Machine} }

// countUnapplied returns the number of entries after applied in a log that ends at last.
func countUnapplied(applied, last uint64) uint64 { return last - min(applied, last) }

// memberRecorder notes the old members in the data directory, just before the recovery's command
// removes them. Package fence looks for them at those addresses.
//
// No other moment would do. Before the log is applied, the state may not know all members. After
// the command it knows none of the others, so a crash before the note would lose them for good.
// For the same reason the command is not applied if the note cannot be written.
//
// It also adds the missing revocations to the entry of that command. Only then is the ledger complete
// with which they are compared, and no crash can leave the new cluster without them.
type memberRecorder struct {
	cluster.Machine
	dir     *datadir.Dir
	survey  *survey
	command []byte // of the recovery

	members []state.Member // as noted
	err     error          // why the command was not applied
}

// Apply gets one entry at a time.
func (r *memberRecorder) Apply(entries []raft.Entry) [][]byte {
	e := entries[0]
	if !bytes.Equal(e.Commands[0], r.command) {
		return r.Machine.Apply(entries)
	}
	var ops []state.Op
	ops, r.err = r.survey.ledgerOps(r.Machine.Machine, r.dir)
	if r.err != nil {
		return nil
	}
	r.members = r.Members()
	r.err = r.dir.NoteRecovery(r.members)
	if r.err != nil {
		return nil
	}
	if len(ops) > 0 { // they have no conditions, so the command needs no time and cannot be refused
		e.Commands = [][]byte{state.LedgerCommand(time.Time{}, ops), r.command}
	}
	results := r.Machine.Apply([]raft.Entry{e})
	return results[max(len(results)-1, 0):] // raft expects one
}
