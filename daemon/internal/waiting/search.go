// SPDX-License-Identifier: Apache-2.0

package waiting

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/join"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/internal/process"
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
func Idle(r lifecycle.Reason, refusal error) Why {
	switch {
	case refusal != nil:
		return Why{"this machine has no cluster, and has not created one", refusal.Error()}
	case r == lifecycle.LoggedOut:
		return Why{"this machine's agent is logged out, so it has no cluster", waysForward}
	case r == lifecycle.Wiped:
		return Why{"this machine has no cluster: it had founded one where another was expected", waysForward +
			"; each moves its data to kept/, and cleatd recover --force-new-cluster serves that data instead"}
	}
	return Why{"this machine has no cluster", waysForward}
}

// Search gets the machine into a cluster as its settings say, and then requests a restart. It reports
// idle while they have no token. It retries until ctx is done, even after a refusal: an administrator
// can then correct the cause, or give a command instead. Only a failure of the disk is an error.
func (s *Server) Search(ctx context.Context, f lifecycle.Facts, idle Why) error {
	p := s.tasks.Process
	search := p.Joiner.NewSearch(f, func(ctx context.Context) error { return checkBackups(ctx, p) })
	defer search.Close()
	for {
		settings, pause := p.Settings.Current(), retryInterval
		err := s.Attempt(ctx, func(ctx context.Context) error {
			outcome, err := search.Try(ctx)
			switch {
			case err == nil && outcome.Founds:
				s.restartAsFounder(outcome.Advertise, false)
			case err == nil:
				p.RequestRestart(process.Restart{Reason: "joining a cluster", Prepare: p.ReopenDataDir})
			case datadir.IsDiskFailure(err), p.Dir.ChangesOwner(): // the next start finishes or repeats the attempt
				return p.Advisor().OnFullDisk(p.Advisor().OnBrokenDisk(err))
			case ctx.Err() != nil:
			case errors.Is(err, join.ErrNoToken):
				s.Report(idle)
			case rpcerror.Unserved(err):
				s.Report(Why{describe(err), "this machine keeps trying"})
			default:
				s.Report(Why{describe(err), "correct that and reload cleatd, or join with the command that cleatctl invite prints"})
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

func describe(err error) string { return diagnosis.OneLine(errors.New(status.Convert(err).Message())) }
