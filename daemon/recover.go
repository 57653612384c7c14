// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// RecoverResult describes the cluster after a recovery.
type RecoverResult struct {
	Cluster, Member uint64 // IDs of the new cluster and of its only member
	Revision        int64
	Format          uint32         // of its data; the first start upgrades it to the newest that its version supports
	Log             raft.LogEnd    // of the old cluster; zero if an interrupted recovery had applied it
	Unconfirmed     uint64         // applied entries that were not known to be committed
	Removed         []state.Member // the members of the old cluster except this one
}

// Recover turns a stopped member into a new cluster of one, after the majority
// of its cluster is permanently lost. Writes that the member has not received
// are lost; one that has not caught up since it joined is refused. Recover can be
// interrupted and repeated; a member that it has begun to change does not start
// until then. Errors that the administrator can fix wrap ErrConfig.
func Recover(o Options) (r RecoverResult, err error) {
	file := filepath.Join(o.Config.DataDir, "member.json")
	if _, err := os.Stat(file); err != nil {
		return r, settings.Refusef("there is no member to recover: %v", err)
	}
	m := &offline{Process: newProcess(o)}
	if err := m.OpenDataDir(); err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, m.Dir.Close()) }()
	if m.Dir.IsAgent() {
		return r, settings.Refusef("%s belongs to an agent, which has no data to recover", m.Dir.Path())
	}
	if !raft.HasFiles(filepath.Join(m.Dir.Path(), "raft")) {
		return r, settings.Refusef("there is no member to recover: %s has no raft log", m.Dir.Path())
	}
	recovered := new(RecoverResult) // not r, because recoverDir may outlast this call after a fatal error
	if err := m.UnlessFatal(func() error { return m.recoverDir(recovered) }); err != nil {
		return r, m.ToRepeat(err)
	}
	return *recovered, nil
}

// ReadLogEnd returns the end of a stopped member's log, by which the member to
// recover is chosen. It leaves the member as it is.
func ReadLogEnd(o Options) (_ raft.LogEnd, err error) {
	dir, err := datadir.OpenAsIs(o.Config.DataDir, o.Config.RaftLog)
	if err != nil {
		return raft.LogEnd{}, err
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	return raft.ReadLogEnd(raft.Config{Dir: filepath.Join(dir.Path(), "raft"), Member: dir.MemberID(), LogStore: o.Config.RaftLog, Logger: o.Logger})
}

// recoverDir recovers the member while only its data directory is open.
func (m *offline) recoverDir(r *RecoverResult) error {
	return m.withStorage(func() (err error) {
		r.Member = m.Dir.MemberID()
		r.Cluster, err = m.machine.Cluster()
		if err != nil {
			return err
		}
		if r.Cluster == m.Dir.ClusterID() || r.Cluster == 0 {
			err = m.forceNewCluster(r)
		} else { // an interrupted recovery has come this far
			err = raft.FinishRecovery(m.RaftConfig(), replica.Machine{Machine: m.machine})
		}
		if err != nil {
			return err
		}
		r.Revision, r.Format = m.store.Revision(), m.machine.Format()
		if err := m.Dir.SetCluster(r.Cluster); err != nil {
			return err
		}
		m.Log.Warn("recovered as a new single-member cluster; writes that this member had not received are lost",
			"cluster", hexid.Padded(r.Cluster), "member", hexid.Padded(r.Member), "revision", r.Revision, "removed", len(r.Removed))
		return nil
	})
}

// incompleteMember is the refusal of a member that is membership.Service.Incomplete. Its
// recovery would pass a cluster without the keys, users and revocations for the old one.
const incompleteMember = "this member has joined, but has not got its cluster's data yet, " +
	"so its recovery would lose acknowledged writes: recover another member; " +
	"if none is left, restore a backup, or what cleatd salvage saves of a directory in kept/"

// checkComplete refuses a member whose state, with its log applied, lacks its own admission.
func (m *offline) checkComplete() error {
	if m.Dir.Joined() == nil || m.machine.KnowsMember(m.Dir.MemberID()) {
		return nil
	}
	added, err := raft.LogAdds(m.RaftConfig(), replica.Machine{Machine: m.machine})
	if added || err != nil {
		return err
	}
	return settings.Refusef("data directory %s: %s", m.Dir.Path(), incompleteMember)
}

func (m *offline) forceNewCluster(r *RecoverResult) error {
	if err := m.checkComplete(); err != nil {
		return err
	}
	if err := m.Dir.SuspendRemoval(); err != nil {
		return err
	}
	r.Cluster = cluster.NewID()
	recorder := &memberRecorder{
		Machine: replica.Machine{Machine: m.machine}, command: state.RecoverCommand(r.Cluster, r.Member), note: m.Dir.NoteRecovery,
	}
	done, err := raft.Recover(m.RaftConfig(), recorder, recorder.command)
	r.Log = raft.LogEnd{Term: done.LastTerm, Index: done.Last}
	r.Unconfirmed = done.Last - min(done.Applied, done.Last)
	for _, other := range recorder.members {
		if other.ID != r.Member {
			r.Removed = append(r.Removed, other)
		}
	}
	return cmp.Or(recorder.err, err)
}

// memberRecorder notes the members just before a recovery's command removes them.
// Before the log is applied the state may not know them all, and after the command a
// repetition of the recovery no longer does.
type memberRecorder struct {
	replica.Machine
	command []byte
	note    func([]state.Member) error

	members []state.Member
	err     error // of note
}

// Apply gets one entry at a time.
func (r *memberRecorder) Apply(entries []raft.Entry) [][]byte {
	if bytes.Equal(entries[0].Commands[0], r.command) {
		r.members = r.Members()
		r.err = r.note(r.members)
		if r.err != nil {
			return nil
		}
	}
	return r.Machine.Apply(entries)
}

// recoverRunning recovers a running member that has lost its quorum. When it
// returns, the member restarts as a new cluster.
func (h handover) recoverRunning(ctx context.Context, r *admin.RecoverRequest, corrupt func() bool) (*admin.RecoverResponse, error) {
	if !r.ForceNewCluster {
		return nil, status.Error(codes.InvalidArgument, "a recovery loses writes that this member has not received: it must be forced")
	}
	commits, err := h.canCommit(ctx)
	if err != nil {
		return nil, err
	}
	s := h.Node.Status()
	if commits {
		return nil, status.Errorf(codes.FailedPrecondition,
			"the cluster has a leader, member %s, commits writes and needs no recovery; remove lost members with cleatctl member remove", hexid.Padded(s.Leader))
	}
	switch incomplete, err := h.members.Incomplete(); {
	case err != nil:
		return nil, err
	case incomplete:
		return nil, status.Error(codes.FailedPrecondition, incompleteMember)
	}
	end, err := h.Node.LogEnd()
	if err != nil {
		return nil, err
	}
	members := h.members.Statuses(ctx, nil)
	own := &admin.StatusResponse{
		MemberId: h.Dir.MemberID(), Corrupt: corrupt(), Raft: &admin.Raft{LastTerm: end.Term, LastIndex: end.Index},
	}
	if err := checkNewestLog(own, members); err != nil {
		return nil, err
	}
	if err := checkUnreportedLogs(ctx, end, members, h.Node.LastIndexOf); err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil { // the checks above were cut short
		return nil, status.FromContextError(err).Err()
	}
	reply := &admin.RecoverResponse{
		MemberId: h.Dir.MemberID(), Revision: h.Store.Revision(), Unconfirmed: s.Last - min(s.Applied, s.Last),
		LastTerm: end.Term, LastIndex: end.Index,
	}
	for _, other := range h.members.Known() {
		if other.ID != h.Dir.MemberID() {
			record, _ := h.Machine.Member(other.ID) // zero if only the log knows the member
			reply.Removed = append(reply.Removed, &admin.Member{Id: other.ID, Name: other.Name, PeerUrls: other.PeerURLs, ClientUrls: other.ClientURLs, Learner: record.Learner})
		}
	}
	if why := h.pki.Locked(); why != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "a recovered member needs a new certificate, and this one cannot issue it: %v; run cleatctl ca unlock first", why)
	}
	if err := h.LockOwner(); err != nil {
		return nil, err
	}
	defer h.UnlockOwner()
	if !h.RequestRestart(process.Restart{Reason: recovering, Prepare: func() error { return recoverBeforeRestart(h.Process) }}) {
		return nil, process.ErrRestarting
	}
	return reply, nil
}

// recovering is the reason of the restart that recovers a running member.
const recovering = "recovering"

// recoverBeforeRestart is the step of the restart that recovers a running member.
func recoverBeforeRestart(p *process.Process) error {
	_ = p.TakeFatal() // an error of the stopped member
	err := p.UnlessFatal(func() error { return (&offline{Process: p}).recoverDir(new(RecoverResult)) })
	if err == nil {
		return nil
	}
	err = p.Advisor().OnContent(err)
	if errno := syscall.Errno(0); errors.As(err, &errno) && !errors.Is(err, ErrConfig) {
		return fmt.Errorf("%w; free space on the disk of %s or repair it, stop cleatd, and run cleatd recover --force-new-cluster with this member's settings and user", err, p.Dir.Path())
	}
	return err
}

// canCommit reports whether the cluster commits an entry in the time that a write
// may take, which includes an election. A leader alone does not prove that: its
// followers may vote and yet be unable to append. The command changes nothing.
func (h handover) canCommit(ctx context.Context) (bool, error) {
	probe, cancel := cluster.WithinHalf(ctx, h.Config().RequestTimeout())
	defer cancel()
	before := h.Node.Status().Commit
	for {
		_, err := h.Node.Propose(probe, state.FormCommand(h.Dir.ClusterID()))
		switch {
		case err == nil, h.Node.Status().Commit > before: // this member may be slow to apply
			return true, nil
		case errors.Is(err, raft.ErrStopped):
			return false, status.Error(codes.Aborted, "this member is stopping")
		}
		if backoff.Sleep(probe, h.Config().ElectionTimeout) != nil {
			return false, nil
		}
	}
}

// checkNewestLog refuses a recovery if another member reports a newer log, even a corrupt one,
// or if it is intact and has the log of this corrupt one. It sets this member's status in members.
func checkNewestLog(own *admin.StatusResponse, members []*admin.MemberStatus) error {
	self := &admin.MemberStatus{Status: own}
	for _, m := range members {
		if m.Id == own.MemberId {
			m.Status = own
		}
	}
	var best *admin.MemberStatus
	for _, m := range admin.RecoveryCandidates(members) {
		if admin.CompareLogs(m, cmp.Or(best, self)) > 0 {
			best = m
		}
	}
	if best == nil {
		return nil
	}
	name := "member " + hexid.Padded(best.Id)
	if best.Name != "" {
		name = fmt.Sprintf("member %s (%s)", best.Name, hexid.Padded(best.Id))
	}
	term, index := best.LogEnd()
	if term == own.Raft.LastTerm && index == own.Raft.LastIndex {
		return status.Errorf(codes.FailedPrecondition,
			"this member has a corrupt file, and %s is intact and has the same log: "+
				"recover that member, or stop it to recover this one", name)
	}
	keep := "recover that member"
	if best.IsCorrupt() {
		keep = "that member is corrupt, so stop it, save its data with cleatd salvage and restore that file " +
			"(a salvage may lose keys, and the newer entries may be unacknowledged)"
	}
	return status.Errorf(codes.FailedPrecondition,
		"%s has a newer log, up to term %d, index %d; this member's ends at term %d, index %d: "+
			"%s; or stop it to recover this one and lose the difference",
		name, term, index, own.Raft.LastTerm, own.Raft.LastIndex, keep)
}

// checkUnreportedLogs is checkNewestLog for reachable members whose status lacks
// the end of the log, as that of older versions does. They tell their last index
// but not its term, which is at most their current term. It refuses unless that
// bound rules out a newer log.
func checkUnreportedLogs(ctx context.Context, own raft.LogEnd, members []*admin.MemberStatus, lastIndex func(context.Context, uint64) (uint64, error)) error {
	ctx, cancel := context.WithTimeout(ctx, cluster.StatusTimeout)
	defer cancel()
	for _, m := range members {
		r := m.GetStatus().GetRaft()
		if r == nil || r.LastIndex != 0 {
			continue
		}
		last, err := lastIndex(ctx, m.Id)
		if err == nil && (last == 0 || own.Compare(raft.LogEnd{Term: r.Term, Index: last}) >= 0) {
			continue
		}
		known := fmt.Sprintf("it ends at index %d, in term %d or earlier", last, r.Term)
		if err != nil {
			known = err.Error()
		}
		return status.Errorf(codes.FailedPrecondition,
			"member %s (%s) may have a newer log (%s); this member's ends at term %d, index %d: "+
				"upgrade that member, so that cleatctl status shows where its log ends, and recover the newest; "+
				"or stop it to recover this one and lose the difference",
			m.Name, hexid.Padded(m.Id), known, own.Term, own.Index)
	}
	return nil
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
