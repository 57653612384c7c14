// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

// RecoveryRestartReason is the reason of the restart that recovers a running member.
const RecoveryRestartReason = "recovering"

// RunningRecovery is a running member that may be asked for its recovery.
type RunningRecovery struct {
	*process.Process
	cluster.View
	Members   *membership.Service
	Authority *pki.Authority
	IsCorrupt func() bool // whether this member is known to have a corrupt file
}

// Recover decides whether the member may be recovered, and then requests the restart that does it.
// Nothing is on disk yet when it returns, so the response is a forecast. Refusals are gRPC statuses.
func (m RunningRecovery) Recover(ctx context.Context, request *admin.RecoverRequest) (*admin.RecoverResponse, error) {
	if !request.ForceNewCluster {
		return nil, status.Error(codes.InvalidArgument,
			"a recovery loses writes that this member has not received: it must be forced")
	}
	commits, err := m.canCommit(ctx)
	if err != nil {
		return nil, err
	}
	now := m.Node.Status()
	if commits { // the others would go on without this member, and clients would write to two clusters
		return nil, status.Errorf(codes.FailedPrecondition,
			"the cluster has a leader, member %s, commits writes and needs no recovery; "+
				"remove lost members with cleatctl member remove", hexid.Padded(now.Leader))
	}
	if err := m.checkComplete(); err != nil {
		return nil, err
	}
	log, err := m.Node.LogReader()
	if err != nil {
		return nil, err
	}
	end := log.End
	if err := m.checkOtherLogs(ctx, end); err != nil {
		return nil, err
	}
	response := &admin.RecoverResponse{
		MemberId:    m.Dir.MemberID(),
		Revision:    m.Store.Revision(),
		Unconfirmed: countUnapplied(now.Applied, now.Last),
		LastTerm:    end.Term,
		LastIndex:   end.Index,
		Removed:     m.otherMembers(),
	}
	// The member's certificate names the ID of the old cluster. Without the CA's key the recovered
	// member could not replace it, and would not start.
	if why := m.Authority.Locked(); why != nil {
		return nil, status.Errorf(codes.FailedPrecondition,
			"a recovered member needs a new certificate, and this one cannot issue it: %v; "+
				"run cleatctl ca unlock first", why)
	}
	found, err := m.checkBackups(ctx, log, request.IgnoreNewerBackup)
	if m.Node.Status().Commit > now.Commit { // the backups may have taken a minute
		return nil, status.Error(codes.FailedPrecondition, "the cluster commits writes again, and needs no recovery")
	}
	if err != nil {
		return nil, err
	}
	response.Warnings = found.warnings
	return m.restart(found, response)
}

// checkBackups leaves half of the caller's time for the restart, whatever the targets do.
func (m RunningRecovery) checkBackups(ctx context.Context, log raft.LogReader, ignoreNewer bool) (*survey, error) {
	reading, cancel := cluster.WithinHalf(ctx, 3*stepTimeout)
	defer cancel()
	found, err := surveyBackups(reading, m.Process, m.Machine, log, ignoreNewer)
	if err := ctx.Err(); err != nil { // nobody would get the warning that a target was not read
		return nil, status.FromContextError(err).Err()
	}
	if errors.Is(err, settings.ErrConfig) {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return found, err
}

// canCommit reports whether the cluster commits an entry in the time that a write may take, which
// includes an election.
//
// It proposes a command that changes nothing, because the presence of a leader proves too little.
// Followers may vote for it and yet be unable to append. A test for a leader would then refuse the
// recovery of a cluster that accepts no write.
func (m RunningRecovery) canCommit(ctx context.Context) (bool, error) {
	probe, cancel := cluster.WithinHalf(ctx, m.Config().RequestTimeout())
	defer cancel()
	before := m.Node.Status().Commit
	for {
		_, err := m.Node.Propose(probe, state.FormCommand(m.Dir.ClusterID()))
		// Propose also fails if the entry is committed, and this member is slow to apply it.
		if err == nil || m.Node.Status().Commit > before {
			return true, nil
		}
		if errors.Is(err, raft.ErrStopped) {
			return false, status.Error(codes.Aborted, "this member is stopping")
		}
		if err := backoff.Sleep(probe, m.Config().ElectionTimeout); err != nil {
			return false, nil
		}
	}
}

// checkComplete refuses a member that is described at IncompleteMember. Apply would refuse it too,
// but only after the member has stopped.
func (m RunningRecovery) checkComplete() error {
	incomplete, err := m.Members.Incomplete()
	if err != nil {
		return err
	}
	if incomplete {
		return status.Error(codes.FailedPrecondition, IncompleteMember)
	}
	return nil
}

// checkOtherLogs refuses if a reachable member is the better one to recover.
func (m RunningRecovery) checkOtherLogs(ctx context.Context, end raft.LogEnd) error {
	members := m.Members.Statuses(ctx, nil)
	own := &admin.StatusResponse{
		MemberId: m.Dir.MemberID(),
		Corrupt:  m.IsCorrupt(),
		Raft:     &admin.Raft{LastTerm: end.Term, LastIndex: end.Index},
	}
	setOwnStatus(members, own)
	if err := checkNewestLog(own, members); err != nil {
		return err
	}
	if err := checkLogsAreKnown(members); err != nil {
		return err
	}
	// Once ctx is done, a healthy cluster seems not to commit, and every member seems unreachable.
	// The checks have then passed without having seen anything.
	if err := ctx.Err(); err != nil {
		return status.FromContextError(err).Err()
	}
	return nil
}

// otherMembers returns the members that the recovery will remove.
func (m RunningRecovery) otherMembers() (others []*admin.Member) {
	for _, other := range m.Members.Known() {
		if other.ID == m.Dir.MemberID() {
			continue
		}
		record, _ := m.Machine.Member(other.ID) // zero if only the log knows the member
		others = append(others, &admin.Member{
			Id:         other.ID,
			Name:       other.Name,
			PeerUrls:   other.PeerURLs,
			ClientUrls: other.ClientURLs,
			Learner:    record.Learner,
		})
	}
	return others
}

// restart returns the response only if the restart is queued. A restart that takes no lock may have
// come first, and the administrator must not be told of a recovery that will never run.
func (m RunningRecovery) restart(found *survey, response *admin.RecoverResponse) (*admin.RecoverResponse, error) {
	if err := m.LockOwner(); err != nil {
		return nil, err
	}
	defer m.UnlockOwner()
	queued := m.RequestRestart(RecoveryRestart(m.Process, RecoverOptions{survey: found}))
	if !queued {
		return nil, process.ErrRestarting
	}
	return response, nil
}

// RecoveryRestart returns the restart that recovers the member of a process.
func RecoveryRestart(p *process.Process, o RecoverOptions) process.Restart {
	return process.Restart{Reason: RecoveryRestartReason, Prepare: func() error { return applyInRestart(p, o) }}
}

func applyInRestart(p *process.Process, o RecoverOptions) error {
	_ = p.TakeFatal() // an error of the stopped member would abort the recovery
	err := p.UnlessFatal(func() error {
		_, err := ApplyRecovery(p, o)
		return err
	})
	if err == nil {
		return nil
	}
	err = p.Advisor().OnContent(err)
	_, isDiskError := errors.AsType[syscall.Errno](err)
	hasAdvice := errors.Is(err, settings.ErrConfig)
	if isDiskError && !hasAdvice {
		return fmt.Errorf("%w; free space on the disk of %s or repair it, stop cleatd, "+
			"and run cleatd recover --force-new-cluster with this member's settings and user", err, p.Dir.Path())
	}
	return err
}
