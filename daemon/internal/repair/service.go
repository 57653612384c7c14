// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/incarnation"
	"github.com/cleatd/cleat/daemon/internal/live"
	"github.com/cleatd/cleat/daemon/internal/membership"
	"github.com/cleatd/cleat/daemon/internal/scrub"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/pki"
)

// Config has what a Service needs.
type Config struct {
	Dir          *datadir.Dir
	Settings     *live.Settings
	Members      *membership.Service
	Incarnations *incarnation.Table
	Authority    *pki.Authority
	Ledger       pki.Ledger
	Scrubber     *scrub.Scrubber
	Recorded     string      // the corruption that an earlier run has found, if any
	Compared     func() bool // a complete corruption check has included this run of the member
	LacksSpace   func() bool
	Registerer   prometheus.Registerer
	Logger       *slog.Logger
}

// Service is a running member's part in repairs: its own, and those that it grants as the
// leader. It is safe for concurrent use.
type Service struct {
	cluster.View
	Config

	deciding sync.Mutex               // the leader grants one repair at a time
	waiting  atomic.Pointer[Response] // why this member is not repaired; nil: it has not asked
	crowded  atomic.Pointer[Response] // why kept data stays on a full disk; nil: none does
}

// New returns the service of a member whose log and certificates are open.
func New(v cluster.View, c Config) *Service {
	s := &Service{View: v, Config: c}
	s.registerMetrics(c.Registerer)
	return s
}

// AskTimeout bounds a request to the leader.
const AskTimeout = 30 * time.Second

// cause describes this member's corruption; "" if none is known.
func (s *Service) cause() string {
	if err := cmp.Or(s.Scrubber.Finding(), s.Store.Corruption()); err != nil {
		return err.Error()
	}
	return s.Recorded
}

// IsCorrupt reports whether this member is known to have a corrupt file.
func (s *Service) IsCorrupt() bool { return s.cause() != "" }

// Probe describes this member to the leader.
func (s *Service) Probe(ctx context.Context, p Probe) (Health, error) {
	if p.Pass != 0 && s.cause() == "" {
		if err := s.Scrubber.Await(ctx, p.Pass); err != nil && s.cause() == "" {
			return Health{}, err
		}
	}
	return Health{Nonce: s.Incarnations.ID(), Corrupt: s.IsCorrupt()}, nil
}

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

// DeleteKept deletes the data of the corrupt members that this one replaces, if the cluster has
// their history. It waits for a corruption check, because the checkpoint may have copied wrong
// data from the leader. Without room for both copies, it asks the leader instead.
func (s *Service) DeleteKept(ctx context.Context) error {
	names := keptRepairs(s.Dir)
	pause := backoff.Delay{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	defer s.crowded.Store(nil)
	for len(names) > 0 && pause.Wait(ctx) == nil {
		compared := s.Compared() || s.Settings.Config().HashInterval == 0
		settled := compared && s.Members.HasRole(s.Self) && s.Node.AwaitReadIndex(ctx) == nil
		names = slices.DeleteFunc(names, func(name string) (decided bool) {
			member, token := s.Dir.KeptRepair(name)
			switch {
			case token == "": // an administrator has deleted it
				return true
			case settled && !s.hasHistory(member, tokenID(token)):
				s.Logger.Warn("the data of a corrupt member is kept: the cluster has no proof that it has all of it", "path", s.Dir.KeptPath(name))
				return true
			case !settled && !s.LacksSpace():
				return false
			case !settled:
				if r := s.askLeader(ctx, Request{Member: member, Token: tokenID(token), Release: true}); r.Verdict != Done {
					r.Advice = "enlarge the disk; or, if cleatctl status on another member shows no other problem, run cleatctl kept delete " + name
					if before := s.crowded.Swap(&r); (before == nil || before.Reason != r.Reason) && ctx.Err() == nil {
						s.Logger.Warn("the disk is full, and the data of a corrupt member cannot be deleted yet", "path", s.Dir.KeptPath(name), "reason", r.Reason, "advice", r.Advice)
					}
					return false
				}
			}
			if err := s.Dir.DeleteKept(name); err != nil {
				s.Logger.Warn("cannot delete the data of a corrupt member", "path", s.Dir.KeptPath(name), "cause", err)
			} else {
				s.Logger.Info("the data of the corrupt member that this one replaces is deleted", "path", s.Dir.KeptPath(name))
			}
			return true
		})
	}
	return nil
}
