// SPDX-License-Identifier: Apache-2.0

package process

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/reason"
)

// Replacement is the locked data directory of a stopped cleatd, whose owner a restore or a join
// replaces. It opens neither the store nor the log, so the old member need not be able to start.
// For the same reason it cannot tell whether that member has data, and asks a person.
type Replacement struct {
	*datadir.Dir
	occupied bool // it has data or an agent that somebody may miss
	confirm  func(question string) bool
}

// OpenReplacement locks the data directory of a process, and creates it if necessary. If confirm is
// nil, nobody can be asked, so it refuses an occupied directory at once. The caller closes the
// result.
func OpenReplacement(p *Process, confirm func(question string) bool) (*Replacement, error) {
	if err := datadir.CheckForeignFiles(p.Config()); err != nil {
		return nil, err
	}
	dir, occupied, err := datadir.OpenToReplace(p.Config().DataDir)
	if err != nil {
		return nil, p.ToRepeat(err)
	}
	r := &Replacement{Dir: dir, occupied: occupied, confirm: confirm}
	if occupied && confirm == nil {
		refusal := settings.Refusef("data-dir: %s is not empty; add --discard, which %s", dir.Path(), r.effect())
		return nil, errors.Join(refusal, dir.Close())
	}
	return r, nil
}

// Ask returns nil if the old owner may be replaced. The warning follows the question, and is
// empty or begins with a space.
func (r *Replacement) Ask(warning string) error {
	if !r.occupied {
		return nil
	}
	confirmed := r.confirm(fmt.Sprintf("%s is not empty. This %s.%s", r.Path(), r.effect(), warning))
	if !confirmed {
		return settings.Refusef("not confirmed; nothing has changed")
	}
	return nil
}

func (r *Replacement) effect() string {
	if r.IsAgent() {
		return "replaces the agent and deletes its certificates"
	}
	return "replaces the member and moves its data to " + r.KeptPath("")
}

// joinTimeout allows for an election, and for other machines that join first.
const joinTimeout = 2 * time.Minute

// JoinStopped is [SwitchCluster] for a process that has opened nothing yet; see daemon.Join.
func JoinStopped(
	p *Process, r *admin.JoinRequest, confirm func(question string) bool,
) (_ *admin.JoinResponse, err error) {
	target, err := OpenReplacement(p, confirm)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, target.Close()) }()
	if err := target.Ask(""); err != nil {
		return nil, err
	}
	p.Dir = target.Dir
	p.Listeners = new(listen.Set)
	p.Joiner = membership.NewJoiner(p.Dir, nil, p.Settings, p.Listeners, p.NewestFormat, p.Log)
	joined, err := joinAndReopen(p, r)
	if err != nil {
		return nil, adviseOnJoin(p, r.Address, err)
	}
	return joined, nil
}

// joinAndReopen takes step 4 itself, because nothing carries out the restart that SwitchCluster
// requests.
func joinAndReopen(p *Process, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	ctx, cancel := context.WithTimeout(context.Background(), joinTimeout)
	defer cancel()
	joined, err := SwitchCluster(ctx, p, r, MayLeave) // a person has confirmed it
	if err != nil {
		return nil, err
	}
	if err := p.Dir.KeepOrphanedKeys(); err != nil {
		return nil, err
	}
	if err := p.ReopenDataDir(); err != nil {
		return nil, err
	}
	return joined, nil
}

// adviseOnJoin adds the next step to the error of a join through the member at address. A refusal
// that a repetition would meet again wraps settings.ErrConfig.
func adviseOnJoin(p *Process, address string, err error) error {
	refusal, isStatus := status.FromError(err)
	if !isStatus {
		return p.ToRepeat(err)
	}
	holder, nameTaken := reason.NameHolder(err)
	switch {
	case nameTaken:
		return settings.Refusef("member %s already has the name %q; if this machine replaces it, "+
			"run cleatctl member remove %s on a running member, and then this command again",
			holder.ID, holder.Name, holder.ID)
	case refusal.Code() == codes.Unavailable, refusal.Code() == codes.DeadlineExceeded:
		return fmt.Errorf("join %s: %s; repeat the command when cleatctl status shows a leader there",
			address, refusal.Message())
	case reason.BlamesToken(err):
		return settings.Refusef("join %s: %s; cleatctl invite on a member creates a new token",
			address, refusal.Message())
	}
	return settings.Refusef("join %s: %s", address, refusal.Message())
}
