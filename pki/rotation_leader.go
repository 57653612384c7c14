// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/stepdb"
	"github.com/cleatd/cleat/pki/internal/token"
)

// dependentsInterval is how often the leader checks whether certificates still
// depend on the old generation, since their expiry does not cause an event.
const dependentsInterval = time.Minute

// Members is the leader's view of the cluster members.
type Members interface {
	// IDs returns the ids of all members, including those that are down.
	IDs() []uint64
	// Changed returns a channel that is closed when the members may have changed.
	Changed() <-chan struct{}
}

// RunRotation carries out rotations while this member leads, until ctx is done. It
// needs Config.Replica and returns nil.
func (a *Authority) RunRotation(ctx context.Context, members Members) error {
	var schedule renewalSchedule
	for loggedError := ""; ; {
		changes := []<-chan struct{}{members.Changed()}
		for _, bucket := range []string{ledger.CABucket, confirmationsBucket, token.Bucket, stepdb.RevokedBucket} {
			changes = append(changes, a.config.Replica.Changed(bucket))
		}
		advanced, err := a.advanceRotation(ctx, &schedule, members.IDs())
		if advanced {
			continue
		}
		if err != nil && ctx.Err() == nil && err.Error() != loggedError {
			loggedError = err.Error()
			a.log.Warn("CA rotation blocked by an error; retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changes[0]:
		case <-changes[1]:
		case <-changes[2]:
		case <-changes[3]:
		case <-changes[4]:
		case <-time.After(schedule.pause()):
		}
	}
}

// advanceRotation takes the next step if nothing blocks it, or else allows the next
// member to renew. It reports whether it did either.
func (a *Authority) advanceRotation(ctx context.Context, schedule *renewalSchedule, members []uint64) (bool, error) {
	if err := a.refreshCA(ctx); err != nil {
		return false, err
	}
	i := a.ca()
	if i.record.Rotation == nil {
		return false, nil
	}
	s, err := a.caStatus(ctx, i, members, renewals{}) // they change only the text of a blocker
	if err != nil {
		return false, err
	}
	if len(s.Rotation.Blockers()) > 0 {
		return a.allowNextRenewal(ctx, schedule, i.record, s.Rotation.Members)
	}
	return a.takeNextStep(ctx, i.record)
}

// takeNextStep replaces the record by that of the next step. The caller has checked
// that nothing blocks the step in this very record.
func (a *Authority) takeNextStep(ctx context.Context, old caRecord) (bool, error) {
	if old.Rotation.Step == StepIssuing {
		a.publishFinalCRLs(ctx)
	}
	what := "CA rotation complete: old generation dropped"
	done, err := a.replaceCA(ctx, old, func(next *caRecord) error {
		switch next.Rotation.Step { // decodeCA accepts no other step
		case StepPrepared:
			next.beginStep(StepTrusted)
		case StepTrusted:
			next.swapGenerations()
			next.beginStep(StepIssuing)
		case StepIssuing:
			next.endRotation()
			return nil
		}
		what = "CA rotation at step " + string(next.Rotation.Step)
		return nil
	})
	if !done || err != nil {
		return false, err
	}
	a.Audit(ctx, audit.Event{Kind: audit.Rotate, Message: what, Detail: fmt.Sprintf("rotation %s of kind %s", old.Rotation.ID, old.Rotation.Kind)})
	return true, nil
}

// publishFinalCRLs updates the revocation lists before a generation is dropped,
// since its list has no successor. The revocation of its last certificate may be the
// reason why it can be dropped now. A list that cannot be signed, such as that of an
// imported intermediate, does not delay the drop.
func (a *Authority) publishFinalCRLs(ctx context.Context) {
	var err error
	for range ledger.MaxAttempts {
		if _, err = a.crls.Update(ctx); !errors.Is(err, ledger.ErrConflict) {
			break
		}
	}
	if err != nil {
		a.log.Warn("final revocation list of the old CA generation not published; it may lack the latest revocations", "err", err)
	}
}

// Finish drops the old generation now. With force it ignores clients' certificates
// that depend on it, but never members' certificates. The error is ErrRotation and
// says what blocks it.
func (a *Authority) Finish(ctx context.Context, members []uint64, force bool) error {
	for {
		if err := a.refreshCA(ctx); err != nil {
			return err
		}
		i := a.ca()
		s, err := a.caStatus(ctx, i, members, a.readRenewals(ctx, i))
		if err != nil {
			return err
		}
		if s.Rotation == nil {
			return errNoRotation
		}
		if s.Rotation.Step != StepIssuing {
			return fmt.Errorf("%w: it is at step %q, and the new generation has not issued anything yet: let it continue, or abort it (cleatctl ca rotate --abort)", ErrRotation, s.Rotation.Step)
		}
		s.Rotation.PauseAt = ""
		if force {
			s.Rotation.Dependents = nil
		}
		if why := s.Rotation.Blockers(); len(why) > 0 {
			return fmt.Errorf("%w: the old generation is still needed: %s", ErrRotation, strings.Join(why, "; "))
		}
		if done, err := a.takeNextStep(ctx, i.record); done || err != nil {
			return err
		}
	}
}

// In the issuing step the members renew one after the other: the leader adds the
// next one to the record's MayRenew when the last one has confirmed its new
// certificate. Members that are up come before those that are down. A member that
// does not renew delays the others for renewalTimeout only, and may still renew
// later.
//
// All of this is in the CA's record, so another leader continues it, and a restarted
// member knows whether it may renew. A member that is not on the list renews on its
// own schedule.

// renewalTimeout is how long the leader waits for a member before it allows the next
// one to renew.
const renewalTimeout = 10 * time.Second

// renewalSchedule is the leader's timer for the next renewal.
type renewalSchedule struct {
	since   uint64    // the version at which the record's step began
	allowed int       // the number of members in MayRenew
	nextAt  time.Time // when the next member may renew in any case
}

// next returns the member that may renew now, or 0.
func (t *renewalSchedule) next(r *rotation, members []MemberRotation, now time.Time) uint64 {
	if t.since != r.Since || t.allowed != len(r.MayRenew) {
		*t = renewalSchedule{r.Since, len(r.MayRenew), now.Add(renewalTimeout)}
	}
	waiting := now.Before(t.nextAt)
	var up, down uint64 // the first of each that may not renew yet
	for _, m := range members {
		switch position := slices.Index(r.MayRenew, m.ID); {
		case m.Renewed:
		case position >= 0:
			if waiting && position == len(r.MayRenew)-1 {
				return 0
			}
		case m.TrustsBoth && up == 0:
			up = m.ID
		case !m.TrustsBoth && down == 0:
			down = m.ID
		}
	}
	if up == 0 && !waiting {
		return down
	}
	return up
}

// pause is the time until the next renewal is allowed or dependent certificates are
// checked.
func (t *renewalSchedule) pause() time.Duration {
	if left := time.Until(t.nextAt); left > 0 {
		return min(left, dependentsInterval)
	}
	return dependentsInterval
}

// allowNextRenewal allows the next member to renew if it is time, and reports
// whether the record has changed.
func (a *Authority) allowNextRenewal(ctx context.Context, t *renewalSchedule, old caRecord, members []MemberRotation) (bool, error) {
	if old.Rotation.Step != StepIssuing {
		return false, nil
	}
	member := t.next(old.Rotation, members, time.Now())
	if member == 0 {
		return false, nil
	}
	return a.replaceCA(ctx, old, func(next *caRecord) error {
		next.Rotation.MayRenew = append(slices.Clone(next.Rotation.MayRenew), member)
		return nil
	})
}

// mustRenew reports whether a member must replace this certificate now by one of the
// generation that issues.
func (i *issuer) mustRenew(member uint64, leaf *x509.Certificate) bool {
	if i.issued(leaf) {
		return false
	}
	r := i.record.Rotation
	return r == nil || !i.trusts(leaf) || slices.Contains(r.MayRenew, member)
}
