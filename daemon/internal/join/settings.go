// SPDX-License-Identifier: Apache-2.0

package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/rpcerror"
	"github.com/cleatd/cleat/pki"
)

// Three kinds of machines join at their start, as the settings say: a new one, one that
// has run alone and stored nothing, and a removed member that was exchanged or has on-removal = "rejoin".
// Their data stays in place until a cluster has admitted them.

// CheckState refuses a member that may neither join nor run, before the start waits for an address.
func (j *Joiner) CheckState() error {
	f, err := j.dir.ReadFacts()
	if err != nil {
		return err
	}
	s := f.State()
	staysRemoved := s == lifecycle.Removed && !j.rejoins(f)
	if staysRemoved || s == lifecycle.RemovedRecovering || s == lifecycle.Outdated {
		return j.advisor().Refusal(f)
	}
	return nil
}

// AtStart joins a cluster if the member is new or was removed, or the agent is logged out.
// CheckState must have accepted the member.
func (j *Joiner) AtStart(ctx context.Context) error {
	f, err := j.dir.ReadFacts()
	if err != nil {
		return err
	}
	switch s := f.State(); {
	case s == lifecycle.Removed:
		return j.rejoin(ctx, f)
	case f.Blank, s == lifecycle.LoggedOut && j.CanJoinOthers():
		return j.FromSettings(ctx)
	}
	return nil
}

// FromSettings joins the cluster that the settings name, if any. It retries until
// the cluster admits or refuses the machine.
func (j *Joiner) FromSettings(ctx context.Context) error {
	to, err := credential.ReadJoin(j.settings.Config())
	if err != nil || len(to.Addresses) == 0 {
		return err
	}
	if to.Cluster != nil {
		return j.joinOrFound(ctx, *to.Cluster, to.Addresses, to.Addresses[0])
	}
	return j.repeatJoin(ctx, to.Addresses, func(ctx context.Context) error {
		return j.joinOneOf(ctx, to.Token, to.Addresses)
	})
}

// rejoins reports whether a removed member joins again by itself.
func (j *Joiner) rejoins(f lifecycle.Facts) bool {
	return f.Exchanged || j.settings.Config().OnRemoval == settings.RejoinOnRemoval
}

// rejoin makes a removed member a new one, if it was exchanged or the settings say so. It also
// asks the members that it knew, and never founds a cluster.
func (j *Joiner) rejoin(ctx context.Context, f lifecycle.Facts) error {
	if !j.rejoins(f) {
		return j.dir.RemovedError()
	}
	var t pki.ClusterToken
	addresses, err := credential.JoinAddresses(j.settings.Config())
	if err == nil {
		t, err = credential.ClusterToken(j.settings.Config())
	}
	if err == nil && len(addresses) == 0 {
		err = errors.New("join names no member")
	}
	if err != nil && f.Exchanged {
		return fmt.Errorf("%w; it was silent for too long, and would join again by itself with join and a cluster token: %w",
			j.dir.RemovedError(), err)
	}
	if err != nil {
		return fmt.Errorf("%w; on-removal = %q does that with join and a cluster token: %w",
			j.dir.RemovedError(), settings.RejoinOnRemoval, err)
	}
	if err := j.checkRoomForCopy(); err != nil {
		return err
	}
	j.log.Warn("the cluster has removed this member: joining again as a new one",
		"cluster", hexid.Padded(j.dir.ClusterID()), "member", hexid.Padded(j.dir.MemberID()))
	known := slices.DeleteFunc(f.Peers, func(a string) bool { return slices.Contains(addresses, a) })
	return j.joinOrFound(ctx, t, slices.Concat(addresses, known), "")
}

// checkRoomForCopy refuses a rejoin that would fill the disk, because the old data stays
// until the new member has caught up.
func (j *Joiner) checkRoomForCopy() error {
	free, _, err := j.reserve.Free()
	need := j.dir.DataBytes() // with the ballast, as a margin
	if err != nil || free >= need {
		return nil
	}
	return lifecycle.Removed.Errorf("member %s was removed from its cluster, "+
		"and its disk has no room to join again while it keeps the old data: %s is free, %s is needed; "+
		"enlarge the disk, or if the cluster is healthy, "+
		"run cleatd join with the arguments that cleatctl invite prints, "+
		"start cleatd, and free the space with cleatctl kept delete",
		hexid.Padded(j.dir.MemberID()), humanize.Bytes(uint64(free)), humanize.Bytes(uint64(need)))
}

// CanJoinOthers reports whether the settings have a token and another member. A member that
// has seen a cluster there has to join, and fails without the token.
func (j *Joiner) CanJoinOthers() bool {
	addresses, err := credential.JoinAddresses(j.settings.Config())
	if err != nil { // any other member that has run starts without them
		awaited, _, err := j.dir.ReadNote(datadir.AwaitedNote)
		return err != nil || awaited != ""
	}
	isOther := func(a string) bool { return a != j.listeners.PeerAddress() }
	if j.dir.Joined() != nil || !slices.ContainsFunc(addresses, isOther) {
		return false
	}
	if HasAgentToken() || j.awaitsOneOf(addresses) {
		return true
	}
	if _, err := credential.ClusterToken(j.settings.Config()); err == nil && j.settings.Config().TokenFile == "" {
		return true
	}
	_, err = credential.JoinToken(j.settings.Config(), addresses)
	return err == nil && !slices.Contains(addresses, j.listeners.PeerAddress())
}

// causeLogInterval throttles the log of failed attempts, whose errors may differ only in a
// port or a remaining time.
const causeLogInterval = 10 * time.Second

// repeatJoin retries an attempt to join while its error is Unavailable. It logs the
// cause whenever it changes: a member that was down at first may hide a local error.
func (j *Joiner) repeatJoin(ctx context.Context, addresses []string, attempt func(context.Context) error) error {
	defer j.progress.SetWaiting("")
	retry := time.NewTicker(time.Second)
	defer retry.Stop()
	members := strings.Join(addresses, ",")
	var logged string
	var loggedAt time.Time
	for {
		err := attempt(ctx)
		switch {
		case err == nil:
			return j.dir.Reopen(j.settings.Config().RaftLog)
		case datadir.IsDiskFailure(err): // the next start finishes or repeats the attempt
			return j.advisor().OnBrokenDisk(err)
		case !rpcerror.Unserved(err):
			return fmt.Errorf("%w: join %s: %s", settings.ErrConfig, members, status.Convert(err).Message())
		case err.Error() != logged && time.Since(loggedAt) >= causeLogInterval:
			logged, loggedAt = err.Error(), time.Now()
			j.log.Warn("cannot join the cluster; retrying every second", "join", members, "cause", err)
		}
		cause := status.Convert(err).Message()
		waiting := diagnosis.OneLine(fmt.Errorf("waiting for %s to admit this machine: %s", members, cause))
		j.progress.SetWaiting(waiting)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-retry.C:
		}
	}
}

// joinOneOf requests admission from one member after the other, until one is there.
func (j *Joiner) joinOneOf(ctx context.Context, token pki.Token, addresses []string) error {
	return askOneOf(addresses, func(address string) error {
		attempt, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		_, err := j.RequestAdmission(attempt, token, address, "")
		return err
	})
}

// outsiderError says that the machine at an address is not in the token's cluster. It may
// be one that is being replaced.
type outsiderError struct{ error }

func (e outsiderError) Unwrap() error { return e.error }

func (e outsiderError) GRPCStatus() *status.Status {
	return status.Convert(reason.Status(codes.FailedPrecondition, e.error))
}

// askOneOf asks at one address after the other, until a member of the token's cluster
// decides. An outsiderError is final only if all addresses give one.
func askOneOf(addresses []string, ask func(address string) error) error {
	var outside, silent error
	for _, address := range addresses {
		switch err := ask(address); {
		case errors.As(err, new(outsiderError)):
			outside = cmp.Or(outside, err)
		case rpcerror.Unserved(err):
			silent = joinUnserved(silent, err)
		default:
			return err
		}
	}
	if silent != nil {
		return joinUnserved(outside, silent)
	}
	return outside
}

// joinUnserved adds the message of an earlier error, if any, to one that is retried.
func joinUnserved(earlier, err error) error {
	if earlier == nil {
		return err
	}
	return status.Errorf(codes.Unavailable, "%s; %s", status.Convert(earlier).Message(), status.Convert(err).Message())
}

func (j *Joiner) advisor() diagnosis.Advisor {
	return diagnosis.Advisor{Path: j.settings.Config().DataDir, Dir: j.dir}
}
