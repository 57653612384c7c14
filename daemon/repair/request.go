// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/peer"
	"github.com/cleatd/cleat/raft"
)

// AskTimeout bounds a request to the leader.
const AskTimeout = 30 * time.Second

// Run requests this member's repair once it is known to be corrupt, until ctx is done. It also
// transfers the leadership when background reads fail. It never fails.
//
// The member serves and votes until its removal. That is safe because every read verifies its
// checksum, and it matters because the quorum may need the member.
func (s *Service) Run(ctx context.Context) error {
	pause := backoff.Delay{Min: time.Second, Max: 5 * time.Second}
	stepDowns := newStepDowns(s.stepDown)
	for {
		if err := pause.Wait(ctx); err != nil {
			return nil
		}
		stepDowns.observe(ctx, s.Store.FailedReads()+s.Node.FailedReads(), time.Now())
		if s.IsCorrupt() {
			s.requestOwnRepair(ctx)
		}
	}
}

// requestOwnRepair makes one attempt, and reports why it was refused. Whatever the verdict, the
// member keeps running: if the leader removes it, package membership stops it.
func (s *Service) requestOwnRepair(ctx context.Context) {
	response, err := s.askWhileRunning(ctx)
	if err != nil {
		response = Response{Reason: err.Error(), Advice: "check the disk with dmesg"}
	}
	if response.Reason == "" || ctx.Err() != nil {
		return
	}
	changed := swapReason(&s.waiting, response)
	if changed {
		s.Logger.Warn("this member has a corrupt file, and keeps running without a repair",
			"cause", s.cause(), "reason", response.Reason, "advice", response.Advice)
	}
}

// askWhileRunning calls Ask with the request of a running member.
func (s *Service) askWhileRunning(ctx context.Context) (Response, error) {
	r := Request{
		Member: s.Self,
		Cause:  s.cause(),
		Nonce:  s.Incarnations.ID(),
		Limit:  s.Settings.Config().RepairsPerDay,
		Locked: s.Authority.Locked() != nil,
	}
	if !s.HasOtherVoters() {
		return onlyVoter, nil
	}
	if r.Limit == 0 {
		return Response{Reason: "repairs-per-day is 0", Advice: "set it to 2, and run systemctl reload cleatd"}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, AskTimeout)
	defer cancel()
	// After a read index, this member has applied everything that was committed before, and
	// follows the present leader. So its last applied entry is where its history ends.
	if err := s.Node.AwaitReadIndex(ctx); err != nil {
		return waitf("the cluster has no leader"), nil
	}
	r.Position = s.Node.LastApplied()
	send := func(r Request) Response { return s.askLeader(ctx, r) }
	return Ask(s.Dir, r, send)
}

// Ask requests the removal of the directory's member. It sets the request's Token and Time, and
// calls send to get the leader's response. If that is an invitation, it stores the successor's
// token durably, and only then asks again with the token's ID. So the leader never removes a member
// whose machine could lose the token in a crash. The error is one of the disk.
func Ask(dir *datadir.Dir, r Request, send func(Request) Response) (Response, error) {
	// A repair without proof leaves a kept directory, and these must not pile up on the disk.
	kept := keptRepairs(dir)
	if int64(len(kept)) >= 2*r.Limit {
		return Response{
			Reason: fmt.Sprintf("this machine keeps the data of %d earlier repairs, which is twice repairs-per-day",
				len(kept)),
			Advice: "if nothing in the oldest is needed, run cleatctl kept delete " + kept[0],
		}, nil
	}
	note, err := dir.ReadRepair()
	if err != nil {
		return Response{}, err
	}
	r.Token = tokenID(note.Token)
	r.Time = time.Now()
	response := send(r)
	if response.Verdict != Invited {
		return response, nil
	}
	note.Cause = r.Cause
	note.Token = response.Token
	if err := dir.NoteRepair(note); err != nil {
		return Response{}, err
	}
	r.Token = tokenID(note.Token)
	return send(r), nil
}

// Forward passes the request of a member that cannot run, and so knows no leader, to the leader.
// Without a leader, the response says whether one can be expected.
func (s *Service) Forward(ctx context.Context, r Request) (Response, error) {
	caller, err := peer.MemberOf(ctx)
	if err != nil {
		return Response{}, err
	}
	r.Member = caller
	brief, cancel := context.WithTimeout(ctx, cluster.StatusTimeout)
	defer cancel()
	if err := s.Node.AwaitReadIndex(brief); err != nil {
		return explainNoLeader(s.Node.Members(), caller), nil
	}
	return s.askLeader(ctx, r), nil
}

// explainNoLeader returns the response of a cluster without a leader to a member that cannot run.
// If that member is one of at most two voters, no leader can be elected without it.
func explainNoLeader(members []raft.Member, corrupt uint64) Response {
	voters := votersOf(members)
	_, isVoter := cluster.FindMember(voters, corrupt)
	switch {
	case isVoter && len(voters) == 1:
		return onlyVoter
	case isVoter && len(voters) == 2:
		return Response{
			Reason: tooFewVoters.Reason,
			Advice: "on the other voter, run cleatctl recover --force-new-cluster and cleatctl invite, " +
				"and the printed command here with --discard",
		}
	}
	return waitf("the other members have no leader")
}

// askLeader sends a request to the leader's Handle. Any failure results in the verdict Wait.
func (s *Service) askLeader(ctx context.Context, r Request) Response {
	var response Response
	request := append([]byte{cluster.RequestRepair}, encode(r)...)
	raw, err := s.Node.Request(ctx, 0, request) // 0 stands for the leader
	if err == nil {
		err = json.Unmarshal(raw, &response)
	}
	if err != nil {
		return waitf("the leader has not decided: %v", err)
	}
	return response
}

// KeepPeersNoted keeps the addresses of the other members in the data directory, until ctx is done.
// If this member cannot start, it cannot read them from its store or its log, and asks at these
// addresses for its repair. KeepPeersNoted never fails.
func (s *Service) KeepPeersNoted(ctx context.Context) error {
	for ctx.Err() == nil {
		changed := s.Machine.MembersChanged()
		retry := s.notePeers()
		select {
		case <-ctx.Done():
		case <-changed:
		case <-retry:
		}
	}
	return nil
}

// notePeers brings the noted addresses up to date. If it cannot, retry says when to try again.
func (s *Service) notePeers() (retry <-chan time.Time) {
	addresses := s.Members.Departure.OtherAddresses()
	_, registered := s.Machine.Member(s.Self)
	if !registered || s.Node.Status().Replaying { // the note may be newer than this member's state
		return time.After(s.Settings.Config().ElectionTimeout)
	}
	noted, known := s.Dir.ReadPeers()
	if known && slices.Equal(noted, addresses) {
		return nil
	}
	if err := s.Dir.NotePeers(addresses); err != nil {
		s.Logger.Warn("cannot record the addresses of the other members; retrying", "cause", err)
		return time.After(time.Minute)
	}
	return nil
}
