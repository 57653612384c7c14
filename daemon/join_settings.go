// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/rpcerror"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
)

// Three kinds of machines join at their start, as the settings say: a new one, one that
// has run alone and stored nothing, and a removed member with on-removal = "rejoin".
// Their data stays in place until a cluster has admitted them.

// joinAtStart joins a cluster if the member is new or was removed. It refuses a member
// that may not run.
func (d *Daemon) joinAtStart(ctx context.Context) error {
	r, err := d.dir.ReadRemoval()
	switch {
	case err != nil:
		return err
	case r != nil && (r.Recovering || raft.IsRecovering(filepath.Join(d.dir.Path(), "raft"))): // older versions do not set Recovering
		return d.advisor().ToFinishRecovery(fmt.Errorf("%w of a member that was removed", raft.ErrRecovering), "move the directory away and join again")
	case r != nil:
		return d.rejoin(ctx, r)
	case d.dir.IsNew():
		return d.joinFromSettings(ctx)
	}
	return d.dir.CheckOutdated()
}

// joinFromSettings joins the cluster that the settings name, if any. It retries until
// the cluster admits or refuses the machine.
func (d *Daemon) joinFromSettings(ctx context.Context) error {
	addresses, err := credential.JoinAddresses(d.config())
	if err != nil || len(addresses) == 0 {
		return err
	}
	if d.config().TokenFile == "" {
		t, err := credential.ClusterToken(d.config())
		if err == nil {
			return d.joinOrFound(ctx, t, addresses, addresses[0])
		}
		if !errors.Is(err, credential.ErrNoClusterToken) {
			return err
		}
	}
	token, err := credential.JoinToken(d.config(), addresses)
	if err != nil {
		return err
	}
	return d.repeatJoin(ctx, addresses, func(ctx context.Context) error { return d.joinOneOf(ctx, token, addresses) })
}

// rejoin makes a removed member a new one, if the settings say so. It also asks the
// members that it knew, and never founds a cluster.
func (d *Daemon) rejoin(ctx context.Context, r *datadir.Removal) error {
	if d.config().OnRemoval != settings.RejoinOnRemoval {
		return d.dir.RemovedError()
	}
	var t pki.ClusterToken
	addresses, err := credential.JoinAddresses(d.config())
	if err == nil {
		t, err = credential.ClusterToken(d.config())
	}
	if err == nil && len(addresses) == 0 {
		err = errors.New("join names no member")
	}
	if err != nil {
		return fmt.Errorf("%w; on-removal = %q does that with join and a cluster token: %w", d.dir.RemovedError(), settings.RejoinOnRemoval, err)
	}
	if err := d.checkRoomForCopy(); err != nil {
		return err
	}
	d.log.Warn("the cluster has removed this member: joining again as a new one",
		"cluster", hexid.Padded(d.dir.ClusterID()), "member", hexid.Padded(d.dir.MemberID()))
	known := slices.DeleteFunc(r.Addresses, func(a string) bool { return slices.Contains(addresses, a) })
	return d.joinOrFound(ctx, t, slices.Concat(addresses, known), "")
}

// checkRoomForCopy refuses a rejoin that would fill the disk, because the old data stays
// until the new member has caught up.
func (d *Daemon) checkRoomForCopy() error {
	u, err := d.disk.measure()
	free, need := u.free, d.dir.DataBytes() // with the ballast, as a margin
	if err != nil || free >= need {
		return nil
	}
	return fmt.Errorf("%w: member %s was removed from its cluster, and its disk has no room to join again while it keeps the old data: %s is free, %s is needed; "+
		"enlarge the disk, or if the cluster is healthy, empty %s", ErrConfig, hexid.Padded(d.dir.MemberID()), humanize.Bytes(uint64(free)), humanize.Bytes(uint64(need)), d.dir.PathExceptKept())
}

// errJoinInstead ends the start of a member that joins another cluster instead.
var errJoinInstead = errors.New("this member has never stored anything, and join names other members")

// startOrJoin starts the member. One that ran before it got the setting join, and has
// stored nothing, joins like a new one.
func (d *Daemon) startOrJoin(ctx context.Context) error {
	hasRun := !d.dir.IsNew()
	err := d.start(ctx, func() error {
		if hasRun && d.canJoinOthers() && d.isUnused(ctx) {
			return errJoinInstead
		}
		return nil
	})
	if !errors.Is(err, errJoinInstead) {
		return err
	}
	d.log.Info(errJoinInstead.Error() + ": joining like a new member")
	if err := d.shutdownToRestart(ctx, "joining a cluster"); err != nil {
		return err
	}
	d.dir.SetUnused(true)
	next := step{"join a cluster", func() error { return d.joinFromSettings(ctx) }}
	if hasAgentToken() {
		next = step{"log in as an agent", func() error { return d.logInFromCredential(ctx) }}
	}
	err = d.runSteps([]step{next})
	if d.dir.SetUnused(false); err != nil {
		return err
	}
	return d.start(ctx, nil)
}

// canJoinOthers reports whether the settings have a token and another member.
func (d *Daemon) canJoinOthers() bool {
	addresses, _ := credential.JoinAddresses(d.config()) // a member that has run starts without them
	if d.dir.Joined() != nil || !slices.ContainsFunc(addresses, func(a string) bool { return a != d.listeners.PeerAddress() }) {
		return false
	}
	if hasAgentToken() {
		return true
	}
	if _, err := credential.ClusterToken(d.config()); err == nil && d.config().TokenFile == "" {
		return true
	}
	_, err := credential.JoinToken(d.config(), addresses)
	return err == nil && !slices.Contains(addresses, d.listeners.PeerAddress())
}

// repeatJoin repeats an attempt to join while its error is Unavailable.
func (d *Daemon) repeatJoin(ctx context.Context, addresses []string, attempt func(context.Context) error) error {
	defer d.startProgress.SetWaiting("")
	retry := time.NewTicker(time.Second)
	defer retry.Stop()
	members := strings.Join(addresses, ",")
	for logged := false; ; logged = true {
		err := attempt(ctx)
		switch {
		case err == nil:
			return d.dir.Reopen(d.config().RaftLog)
		case datadir.IsDiskFailure(err): // the next start finishes or repeats the attempt
			return d.advisor().OnBrokenDisk(err)
		case !rpcerror.Unserved(err):
			return fmt.Errorf("%w: join %s: %s", ErrConfig, members, status.Convert(err).Message())
		case !logged:
			d.log.Warn("cannot join the cluster; retrying every second", "join", members, "cause", err)
		}
		waiting := diagnosis.OneLine(fmt.Errorf("waiting for %s to admit this machine: %s", members, status.Convert(err).Message()))
		d.startProgress.SetWaiting(waiting)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-retry.C:
		}
	}
}

// joinOneOf requests admission from one member after the other, until one is there.
func (d *Daemon) joinOneOf(ctx context.Context, token pki.Token, addresses []string) error {
	return askOneOf(addresses, func(address string) error {
		attempt, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		_, err := d.requestAdmission(attempt, token, address, "")
		return err
	})
}

// outsiderError says that the machine at an address is not in the token's cluster. It may
// be one that is being replaced.
type outsiderError struct{ error }

func (e outsiderError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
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
			silent = err
		default:
			return err
		}
	}
	if silent != nil && outside != nil {
		return status.Errorf(codes.Unavailable, "%s; %s", status.Convert(outside).Message(), status.Convert(silent).Message())
	}
	return cmp.Or(silent, outside)
}
