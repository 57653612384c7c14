// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/state"
)

const (
	// ballotPoll is the time until a failed write is repeated, and until a change of raft's voters,
	// which the state machine does not announce, is noticed.
	ballotPoll = 5 * time.Second

	// targetPoll is how often a member without recipients looks at its targets, and for how long.
	targetPoll = time.Minute
)

// RunAgreement keeps this member's declaration in the ledger, and stores the cluster's value when
// it changes; see recipients.go. Every member runs it, also one that makes no backups.
func (s *Service) RunAgreement(ctx context.Context) error {
	poll := time.NewTicker(ballotPoll)
	defer poll.Stop()
	var looked time.Time
	for {
		current := s.settings.Current()
		ledgerChanged, membersChanged := s.Machine.LedgerChanged(ledgerBucket), s.Machine.MembersChanged()
		if time.Since(looked) > targetPoll { // the next snapshot may not be due for hours
			looked = time.Now()
			s.lookAtTargets(ctx, &current.Config)
		}
		_ = s.vote(ctx, &current.Config) // it fails without a quorum, and the next poll tries again
		select {
		case <-ctx.Done():
			return nil
		case <-current.Replaced():
		case <-ledgerChanged:
		case <-membersChanged:
		case <-poll.C:
		}
	}
}

func (s *Service) lookAtTargets(ctx context.Context, c *settings.Config) {
	for _, target := range targets(c) {
		ctx, cancel := context.WithTimeout(ctx, targetPoll)
		_, _ = s.findRecipients(ctx, c, target) // the backups report the error
		cancel()
	}
}

// vote makes the next write that the ledger needs, if any. That write wakes RunAgreement again.
func (s *Service) vote(ctx context.Context, c *settings.Config) error {
	b, err := s.readBallot()
	if err != nil {
		return err
	}
	if own := c.Recipients(); !slices.Equal(own, b.declared[s.Self]) {
		value, _ := json.Marshal(own) // strings cannot fail
		return s.writeLedger(ctx, state.Op{Key: fmt.Appendf(nil, "%s%x", declarationPrefix, s.Self), Value: value})
	}
	next := Agreement{Recipients: b.result(), Version: b.agreed.Version + 1}
	if slices.Equal(next.Recipients, b.agreed.Recipients) || s.Machine.Format() < recipientsFormat {
		return nil
	}
	// The condition keeps a member that lags from undoing a later change.
	item := next.Item()
	op := state.Op{Key: item.Key, Value: item.Value, If: state.Equals, Old: b.agreed.Item().Value}
	if b.agreed.Version == 0 {
		op.If, op.Old = state.Absent, nil
	}
	return s.writeLedger(ctx, op)
}

// readBallot returns the ballot of the applied state.
func (s *Service) readBallot() (ballot, error) {
	items, err := s.Machine.LedgerList(time.Time{}, ledgerBucket, []byte(ballotPrefix))
	if err != nil {
		return ballot{}, err
	}
	b := ballot{declared: map[uint64]Recipients{}}
	for _, item := range items {
		if err := b.decode(item); err != nil {
			return ballot{}, fmt.Errorf("read the ledger item %q: %w", item.Key, err)
		}
	}
	for _, m := range s.Node.Members() {
		b.members = append(b.members, m.ID)
		if !m.Learner {
			b.voters = append(b.voters, m.ID)
		}
	}
	return b, nil
}

func (b *ballot) decode(item state.Item) error {
	member, isDeclaration := bytes.CutPrefix(item.Key, []byte(declarationPrefix))
	if !isDeclaration {
		return json.Unmarshal(item.Value, &b.agreed)
	}
	id, err := strconv.ParseUint(string(member), 16, 64)
	if err != nil {
		return err
	}
	var setting Recipients
	err = json.Unmarshal(item.Value, &setting)
	b.declared[id] = setting
	return err
}

// ballotWith is readBallot with this member's settings, which the ledger may not have yet.
func (s *Service) ballotWith(c *settings.Config) (ballot, error) {
	b, err := s.readBallot()
	if err == nil {
		b.declared[s.Self] = c.Recipients()
	}
	return b, err
}

// recipients returns those of the next backup to a target. A writer calls it after it has chosen the
// state to save, so that nothing that was committed after a change is for the earlier recipients.
func (s *Service) recipients(c *settings.Config, target string) (Recipients, error) {
	b, err := s.ballotWith(c)
	if err != nil {
		return nil, err
	}
	_, hasPlaintext := s.plaintextTargets.Load(targetID(c, target))
	return b.inEffect(c.Recipients(), hasPlaintext)
}

// lacksRecipients reports whether an error is from [ballot.inEffect].
func lacksRecipients(err error) bool {
	return errors.Is(err, errNoRecipients) || errors.Is(err, errNoPlaintext)
}

// adviseOnRecipients turns an error of [ballot.inEffect] into a response, and returns others unchanged.
func adviseOnRecipients(err error) error {
	if !lacksRecipients(err) {
		return err
	}
	return status.Errorf(codes.FailedPrecondition, "cleat: %v: %s", err, health.RecipientsMissing.Next)
}

// Notices reports a target without recipients, and a setting that is not the cluster's value.
func (s *Service) Notices() []*admin.Notice {
	c := s.settings.Config()
	b, err := s.ballotWith(c)
	if err != nil || s.Node.Status().Replaying { // the store reports its own failure
		return nil
	}
	own := Recipients(c.Recipients())
	stopped := slices.DeleteFunc(targets(c), func(target string) bool {
		_, err := s.recipients(c, target)
		return !lacksRecipients(err)
	})
	isStopped := len(stopped) > 0
	if isStopped && len(own) == 0 {
		return []*admin.Notice{health.RecipientsMissing.Finding(strings.Join(stopped, " or "))}
	}
	var others []string
	for _, id := range b.voters {
		if r := b.declared[id]; !slices.Equal(r, own) && (len(r) > 0 || own.IsNone()) {
			others = append(others, s.MemberName(id))
		}
	}
	isAgreed := slices.Equal(own, b.result()) || len(b.result()) == 0 && len(b.settingsOf(b.members)) == 1
	if len(own) == 0 || isAgreed {
		return nil
	}
	why := "and no voter has set them"
	if len(others) > 0 {
		why = "because they differ on " + strings.Join(others, ", ")
	}
	if isStopped {
		return []*admin.Notice{health.RecipientsStopBackups.Finding(why)}
	}
	return []*admin.Notice{health.RecipientsDiffer.Finding(why)}
}
