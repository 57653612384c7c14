// SPDX-License-Identifier: Apache-2.0

package waiting

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/internal/rpcerror"
)

const (
	retryInterval = time.Second

	// refusedInterval follows a refusal, which the cluster records in its audit log.
	refusedInterval = 30 * time.Second
)

const waysForward = "create one with cleatctl init, join one with the command that cleatctl invite prints on a member, " +
	"use one with cleatctl login --agent, or stop cleatd and restore a backup with cleatd restore"

// Idle returns what a machine waits for whose settings have no token. refusal is that of
// [FoundAtStart], or nil.
func (s *Server) Idle(refusal error) Why {
	switch {
	case refusal != nil:
		return Why{"this machine has no cluster, and has not created one", refusal.Error()}
	case s.reason == lifecycle.LoggedOut:
		return Why{"this machine's agent is logged out, so it has no cluster", waysForward}
	case s.reason == lifecycle.Wiped:
		return Why{s.facts.Wiped, "join that cluster with the command that cleatctl invite prints there, " +
			"or stop cleatd and restore its backup with cleatd restore; both move this machine's data to kept/, " +
			"and cleatd recover --force-new-cluster serves that data instead"}
	}
	return Why{"this machine has no cluster", waysForward}
}

// Search gets the machine into a cluster as its settings say, and then requests a restart. It reports
// idle while they have no token. It retries until ctx is done, even after a refusal: an administrator
// can then correct the cause, or give a command instead. Only a failure of the disk is an error.
// foundsAlone is that of [membership.Joiner.NewSearch].
func (s *Server) Search(ctx context.Context, idle Why, foundsAlone bool) error {
	p := s.tasks.Process
	search := p.Joiner.NewSearch(s.facts, foundsAlone, func(ctx context.Context) error { return checkPast(ctx, p, s.facts) })
	defer search.Close()
	for {
		settings, pause := p.Settings.Current(), retryInterval
		err := s.Attempt(ctx, func(ctx context.Context) error {
			outcome, err := search.Try(ctx)
			switch {
			case outcome.Founds && ctx.Err() != nil: // a stop or an administrator has come first
			case outcome.Founds:
				s.restartAsFounder(outcome.Advertise, false)
			case err == nil:
				p.RequestRestart(process.Restart{Reason: "joining a cluster", Prepare: p.ReopenDataDir})
			case datadir.IsDiskFailure(err), p.Dir.ChangesOwner(): // the next start finishes or repeats the attempt
				return p.Advisor().OnFullDisk(p.Advisor().OnBrokenDisk(err))
			case ctx.Err() != nil:
			case errors.Is(err, membership.ErrNoToken):
				s.Report(idle)
			case rpcerror.Unserved(err):
				s.Report(Why{describe(err), "this machine keeps trying"})
			default:
				s.Report(Why{describe(err), "correct that and restart cleatd, or join with the command that cleatctl invite prints"})
				pause = refusedInterval
			}
			return nil
		})
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-settings.Replaced():
		case <-time.After(pause):
		}
	}
}

func describe(err error) string { return process.OneLine(errors.New(status.Convert(err).Message())) }
