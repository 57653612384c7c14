// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"net"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/raft"
)

// A restored member yields if another machine already serves a restore of the same cluster;
// see package splitbrain. It is the only voter, so it is then lifecycle.Salvaging: it applies
// its log and holds no election. It serves only its Unix socket and its metrics. It never joins
// the other cluster by itself, because it may have the better backup.

// errYielded aborts the start of a member that has just yielded.
var errYielded = errors.New("this member yields to another restored one")

// shunsNetwork reports whether the member serves only its Unix socket and its metrics.
func (m *member) shunsNetwork() bool { return m.facts.Yielded }

// checkSiblings is the last step of the start before the member saves backups or serves.
func (m *member) checkSiblings(ctx, run context.Context) error {
	if m.shunsNetwork() {
		m.serveListener = func(name string, l *listen.Listener) { m.refuseConnections(run, name, l) }
		m.serveNamed(listen.Peer)
	}
	if !m.state.Replicates() {
		return nil
	}
	return m.CancelOnFatal(ctx, func(ctx context.Context) error {
		yielded, err := m.detector.Decide(ctx, m.StartProgress.SetWaiting)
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

// checkDiscovery lets no machine join a member that may still yield.
func (m *member) checkDiscovery(ctx context.Context, r *admin.DiscoverRequest) error {
	if m.detector.Undecided() {
		return status.Error(codes.Unavailable,
			"it was restored, and is checking whether another machine was restored too")
	}
	return m.joins.CheckDiscovery(ctx, r)
}

// nodeForClients reports a member that has yielded as one without a leader, instead of one that
// salvages. cleatctl then asks for its status, which has the reason.
func (m *member) nodeForClients() api.Node {
	if m.facts.Yielded {
		return leaderless{m.node}
	}
	return m.node
}

type leaderless struct{ api.Node }

func (leaderless) Propose(context.Context, []byte) ([]byte, error) { return nil, raft.ErrNoLeader }
func (leaderless) AwaitReadIndex(context.Context) error            { return raft.ErrNoLeader }

// refuseConnections closes each connection at once, so that its client tries another machine.
func (m *member) refuseConnections(run context.Context, name string, l *listen.Listener) {
	m.serveUntilRetired(run, name, l, func(l net.Listener) error {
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
