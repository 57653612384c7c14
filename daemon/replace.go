// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/join"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/settings"
)

// replacement is a locked data directory whose member a restore or a join replaces.
type replacement struct {
	*datadir.Dir
	occupied bool
	confirm  func(question string) bool
}

// openReplacement refuses an occupied directory at once if confirm is nil.
func openReplacement(p *process.Process, confirm func(string) bool) (*replacement, error) {
	if err := datadir.CheckForeignFiles(p.Config()); err != nil {
		return nil, err
	}
	dir, occupied, err := datadir.OpenToReplace(p.Config().DataDir)
	if err != nil {
		return nil, p.ToRepeat(err)
	}
	r := &replacement{dir, occupied, confirm}
	if occupied && confirm == nil {
		return nil, errors.Join(settings.Refusef("data-dir: %s is not empty; add --discard, which %s", dir.Path(), r.effect()), dir.Close())
	}
	return r, nil
}

func (r *replacement) effect() string {
	if r.IsAgent() {
		return "replaces the agent and deletes its certificates"
	}
	return "replaces the member and moves its data to " + r.KeptPath("")
}

// ask returns nil if the old member may be replaced. The warning follows the question.
func (r *replacement) ask(warning string) error {
	if r.occupied && !r.confirm(fmt.Sprintf("%s is not empty. This %s.%s", r.Path(), r.effect(), warning)) {
		return settings.Refusef("not confirmed; nothing has changed")
	}
	return nil
}

// joinTimeout allows for an election, and for other machines that join first.
const joinTimeout = 2 * time.Minute

// nameTaken matches the refusal of a cluster that lists a member with this machine's name.
var nameTaken = regexp.MustCompile(`member ([0-9a-f]{16}) already has the name "[^"]*"`)

// Join replaces a stopped member, which need not be able to start, by a new member of the
// cluster that has created the token. The old data moves to kept/ after the admission, and
// only if confirm returns true; nil refuses. Errors that the administrator can fix wrap
// ErrConfig.
func Join(o Options, r *admin.JoinRequest, confirm func(question string) bool) (_ *admin.JoinResponse, err error) {
	p := newProcess(o)
	target, err := openReplacement(p, confirm)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, target.Close()) }()
	if err := target.ask(""); err != nil {
		return nil, err
	}
	p.Dir, p.Listeners = target.Dir, new(listen.Set)
	p.Joiner = join.New(p.Dir, nil, p.Settings, p.Listeners, &p.StartProgress, p.NewestFormat, p.Log)
	ctx, cancel := context.WithTimeout(context.Background(), joinTimeout)
	defer cancel()
	joined, err := switchCluster(p, ctx, r, func() (func() error, error) { return nil, nil })
	if err == nil {
		err = p.Dir.KeepOrphanedKeys()
	}
	if err == nil {
		err = p.Dir.Reopen(o.Config.RaftLog)
	}
	refusal, isStatus := status.FromError(err)
	switch taken := nameTaken.FindStringSubmatch(refusal.Message()); {
	case err == nil:
		return joined, nil
	case !isStatus:
		return nil, p.ToRepeat(err)
	case taken != nil:
		return nil, settings.Refusef("%s; if this machine replaces it, run cleatctl member remove %s on a running member, and then this command again",
			taken[0], taken[1])
	case refusal.Code() == codes.Unavailable, refusal.Code() == codes.DeadlineExceeded:
		return nil, fmt.Errorf("join %s: %s; repeat the command when cleatctl status shows a leader there", r.Address, refusal.Message())
	case strings.Contains(refusal.Message(), "token"): // gRPC does not preserve sentinel errors
		return nil, settings.Refusef("join %s: %s; cleatctl invite on a member creates a new token", r.Address, refusal.Message())
	}
	return nil, settings.Refusef("join %s: %s", r.Address, refusal.Message())
}
