// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/internal/backoff"
)

// Ask requests the removal of the directory's member, and stores the successor's token
// first. The error is one of the disk.
func Ask(dir *datadir.Dir, r Request, send func(Request) Response) (Response, error) {
	if kept := keptRepairs(dir); int64(len(kept)) >= 2*r.Limit {
		return Response{
			Reason: fmt.Sprintf("this machine keeps the data of %d earlier repairs, which is twice repairs-per-day", len(kept)),
			Advice: "if nothing in the oldest is needed, run cleatctl kept delete " + kept[0],
		}, nil
	}
	note, err := dir.ReadRepair()
	if err != nil {
		return Response{}, err
	}
	r.Token, r.Time = tokenID(note.Token), time.Now()
	response := send(r)
	if response.Verdict != Invited {
		return response, nil
	}
	note.Cause, note.Token = r.Cause, response.Token
	if err := dir.NoteRepair(note); err != nil {
		return Response{}, err
	}
	r.Token = tokenID(note.Token)
	return send(r), nil
}

// AskTimeout bounds a request to the leader.
const AskTimeout = 30 * time.Second

// Run requests this member's repair once it is known to be corrupt. The member serves and votes
// until its removal, because every read verifies its checksum, and the quorum may need it.
// Run also transfers the leadership when background reads fail.
func (s *Service) Run(ctx context.Context) error {
	pause := backoff.Delay{Min: time.Second, Max: 5 * time.Second}
	stepDowns := newStepDowns(s.stepDown)
	for pause.Wait(ctx) == nil {
		stepDowns.observe(ctx, s.Store.FailedReads()+s.Node.FailedReads(), time.Now())
		if s.cause() == "" {
			continue
		}
		response, err := s.ask(ctx)
		if err != nil {
			response = Response{Reason: err.Error(), Advice: "check the disk with dmesg"}
		}
		if response.Reason == "" || ctx.Err() != nil {
			continue
		}
		if before := s.waiting.Swap(&response); before == nil || before.Reason != response.Reason {
			s.Logger.Warn("this member has a corrupt file, and keeps running without a repair", "cause", s.cause(), "reason", response.Reason, "advice", response.Advice)
		}
	}
	return nil
}

func (s *Service) ask(ctx context.Context) (Response, error) {
	r := Request{Member: s.Self, Cause: s.cause(), Nonce: s.Incarnations.ID(), Limit: s.Settings.Config().RepairsPerDay, Locked: s.Authority.Locked() != nil}
	switch {
	case !s.HasOtherVoters():
		return onlyVoter, nil
	case r.Limit == 0:
		return Response{Reason: "repairs-per-day is 0", Advice: "set it to 2, and run systemctl reload cleatd"}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, AskTimeout)
	defer cancel()
	if err := s.Node.AwaitReadIndex(ctx); err != nil { // and so its history is the leader's
		return waitf("the cluster has no leader"), nil
	}
	r.Position = s.Node.LastApplied()
	return Ask(s.Dir, r, func(r Request) Response { return s.askLeader(ctx, r) })
}

func (s *Service) askLeader(ctx context.Context, r Request) (response Response) {
	raw, err := s.Node.Request(ctx, 0, append([]byte{cluster.RequestRepair}, encode(r)...))
	if err == nil {
		err = json.Unmarshal(raw, &response)
	}
	if err != nil {
		return waitf("the leader has not decided: %v", err)
	}
	return response
}

// KeepPeersNoted records whom this member asks for its repair if it cannot start.
func (s *Service) KeepPeersNoted(ctx context.Context) error {
	for ctx.Err() == nil {
		changed := s.Machine.MembersChanged()
		var retry <-chan time.Time
		now := s.Members.Departure.OtherAddresses()
		if _, registered := s.Machine.Member(s.Self); !registered || s.Node.Status().Replaying { // the note may be newer
			retry = time.After(s.Settings.Config().ElectionTimeout)
		} else if noted, known := s.Dir.ReadPeers(); !known || !slices.Equal(noted, now) {
			if err := s.Dir.NotePeers(now); err != nil {
				s.Logger.Warn("cannot record the addresses of the other members; retrying", "cause", err)
				retry = time.After(time.Minute)
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-retry:
		}
	}
	return nil
}
