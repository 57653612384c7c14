// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/cleatd/cleat/daemon/api"
	"github.com/cleatd/cleat/daemon/fence"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/raft"
)

// A restored member yields if another machine already serves a restore of the same cluster;
// see package fence. It is the only voter, so it is then lifecycle.Salvaging: it applies
// its log and holds no election. It serves only its Unix socket and its metrics. It never joins
// the other cluster by itself, because it may have the better backup.

// errYielded aborts the start of a member that has just yielded.
var errYielded = errors.New("this member yields to another restored one")

// checkSiblings is the last step of the start before the member saves backups or serves.
func checkSiblings(ctx, run context.Context, t *tasks, facts lifecycle.Facts, detector *fence.Detector) error {
	if facts.Yielded {
		t.serveListener = func(name string, l *listen.Listener) { t.refuseConnections(run, name, l) }
		t.serveNamed(listen.Peer)
	}
	if !facts.State().Replicates() {
		return nil
	}
	return t.CancelOnFatal(ctx, func(ctx context.Context) error {
		yielded, err := detector.Decide(ctx, t.StartProgress.SetWaiting)
		if yielded && err == nil {
			return errYielded
		}
		return err
	})
}

// restartIfYielded takes the result of a member's start, which may have found that another
// cluster has the better claim to its clients.
func (d *Daemon) restartIfYielded(ctx context.Context, err error) error {
	if !errors.Is(err, errYielded) {
		return err
	}
	if err := d.shutdownToRestart(ctx, "yielding to another cluster"); err != nil {
		return err
	}
	return d.start(ctx)
}

// leaderless makes a member that has yielded appear to its clients as one without a leader, instead
// of one that salvages. cleatctl then asks for its status, which has the reason.
type leaderless struct{ api.Node }

func (leaderless) Propose(context.Context, []byte) ([]byte, error) { return nil, raft.ErrNoLeader }
func (leaderless) AwaitReadIndex(context.Context) error            { return raft.ErrNoLeader }

// refuseConnections closes each connection at once, so that its client tries another machine.
func (t *tasks) refuseConnections(run context.Context, name string, l *listen.Listener) {
	t.serveUntilRetired(run, name, l, func(l net.Listener) error {
		defer context.AfterFunc(run, func() { _ = l.Close() })() // which only interrupts Accept
		for run.Err() == nil {
			conn, err := l.Accept()
			if errors.Is(err, net.ErrClosed) {
				break
			}
			if err != nil {
				_ = backoff.Sleep(run, time.Second) // the loop tests for the cancellation
				continue
			}
			_ = conn.Close() // nothing was sent
		}
		return nil
	})
}
