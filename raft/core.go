// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/pace"
	"github.com/cleatd/cleat/raft/internal/storage"
	"github.com/cleatd/cleat/raft/internal/transport"
)

// core is what the parts of a member share: its view of the cluster, the proposal queue,
// the waits for a leader or an index, and the calls to other members (calls.go). It refers to
// none of the parts.
// Open sets store, transport and raft, which do not change afterwards.
type core struct {
	*lifecycle
	config  Config
	id      hraft.ServerID // config.Member, as hraft knows it
	machine Machine
	metrics *metrics

	store     *storage.Store
	transport *transport.Transport // nil without a network
	raft      *hraft.Raft

	queue       *proposalQueue
	progress    *progress
	leadership  *leadershipTracker
	addresses   announcedAddresses
	opened      bool // Open has checked the files: from now on Config.Fatal gets failures
	removedOnce sync.Once
	load        pace.Load
}

func newCore(config Config, machine Machine, m *metrics) *core {
	return &core{
		lifecycle: newLifecycle(), config: config, id: serverID(config.Member), machine: machine, metrics: m,
		queue: newProposalQueue(), progress: &progress{}, leadership: newLeadershipTracker(),
	}
}

// NewPacer returns a throttle for bulk work that could slow down this member's clients.
func (c *core) NewPacer() *pace.Pacer { return c.load.NewPacer() }

// configuration returns the newest one, which the caller must not change.
func (c *core) configuration() hraft.Configuration {
	if checkpoint := c.store.Installation.Replacing(); checkpoint != nil {
		return checkpoint.Configuration
	}
	return c.raft.GetConfiguration().Configuration()
}

// servers returns a copy of the newest configuration.
func (c *core) servers() []hraft.Server { return slices.Clone(c.configuration().Servers) }

// voters returns the voters of the newest configuration.
func (c *core) voters() []hraft.Server {
	return slices.DeleteFunc(c.servers(), func(s hraft.Server) bool { return s.Suffrage != hraft.Voter })
}

// server finds a member in the newest configuration.
func (c *core) server(member uint64) (hraft.Server, bool) {
	return findServer(c.configuration().Servers, serverID(member))
}

func findServer(servers []hraft.Server, id hraft.ServerID) (hraft.Server, bool) {
	for _, s := range servers {
		if s.ID == id {
			return s, true
		}
	}
	return hraft.Server{}, false
}

// isSoleVoter reports whether this member is the only voter. In raft the newest
// configuration in the log counts, committed or not.
func (c *core) isSoleVoter() bool {
	if fault := c.config.faults.soleVoter; fault != nil {
		return fault()
	}
	return storage.IsSoleVoter(c.configuration().Servers, c.id)
}

// leader returns the leader that this member knows, or zero.
func (c *core) leader() uint64 {
	_, id := c.raft.LeaderWithID()
	return memberOf(id)
}

// commitIndex returns the newest committed index. hraft's own may include
// entries that this member has not fsynced yet; whatever was acknowledged is
// below both.
func (c *core) commitIndex() uint64 { return min(c.raft.CommitIndex(), c.store.Log.FirstUnsynced()-1) }

// awaitLeader returns this member's leadership once it is ready, or nil if
// another member leads. It fails once the node is stopping: whoever repeats a
// request would otherwise do so without backing off.
func (c *core) awaitLeader(ctx context.Context) (*leadership, error) {
	for {
		if err := c.checkRunning(); err != nil {
			return nil, err
		}
		l, changed := c.leadership.current()
		if l.isReady() {
			return l, nil
		}
		if leader := c.leader(); c.config.Network != nil && leader != 0 && leader != c.config.Member {
			return nil, nil
		}
		select {
		case <-changed:
		case <-c.stopping:
			return nil, c.stoppedError()
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
		}
	}
}

// requireLeadership returns this member's leadership for a request that another
// member has sent to it as the leader. It waits while the leadership is not
// ready, but no longer than the others take to elect another leader.
func (c *core) requireLeadership(ctx context.Context) (*leadership, error) {
	ctx, cancel := context.WithTimeout(ctx, c.config.ElectionTimeout)
	defer cancel()
	for {
		l, changed := c.leadership.current()
		if l.isReady() {
			return l, nil
		}
		if c.raft.State() != hraft.Leader {
			return nil, fmt.Errorf("%w: %s is no longer the leader", ErrNoLeader, c.id)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %s is not ready: %w", ErrNoLeader, c.id, ctx.Err())
		}
	}
}

// awaitRetry reports whether a request that failed with err can be repeated
// without being carried out twice. It waits a little first, because a lost
// leader is not replaced at once.
func (c *core) awaitRetry(ctx context.Context, err error) bool {
	if !errors.Is(err, ErrNoLeader) || errors.Is(err, ErrUnknown) {
		return false
	}
	_, changed := c.leadership.current()
	pause := time.NewTimer(c.config.ElectionTimeout / 20)
	defer pause.Stop()
	select {
	case <-changed:
	case <-pause.C:
	case <-c.stopping:
	case <-ctx.Done():
		return false
	}
	return true
}

func (c *core) awaitApplied(ctx context.Context, index uint64) error {
	if c.progress.applied.Load() >= index {
		return nil
	}
	select {
	case <-c.progress.await(index):
		return nil
	case <-c.stopping:
		return c.stoppedError()
	case <-ctx.Done():
		return fmt.Errorf("raft: wait for entry %d: %w", index, ctx.Err())
	}
}

func (c *core) awaitBatch(ctx context.Context, r *readBatch) (readPoint, error) {
	select {
	case <-r.done:
		return r.point, r.err
	case <-c.stopping:
		return readPoint{}, c.stoppedError()
	case <-ctx.Done():
		return readPoint{}, fmt.Errorf("raft: wait for the read index: %w", ctx.Err())
	}
}

// notifyRemoved calls Config.Removed, once.
func (c *core) notifyRemoved() {
	c.removedOnce.Do(func() {
		c.config.Logger.Info("raft: this member was removed from the cluster", "member", c.id)
		c.work.Go(c.config.Removed)
	})
}

// fail stops this member: it acknowledges nothing from now on. The first error
// is the one that is reported.
func (c *core) fail(err error) {
	if !c.failure.CompareAndSwap(nil, &err) {
		return
	}
	c.halt()
	c.queue.abort(c.stoppedError())
	if !c.opened {
		return // Open returns it
	}
	c.config.Logger.Error("raft: member stops", "err", err)
	// Nobody waits for this goroutine: Fatal may call Shutdown, which waits for
	// the others.
	go c.config.Fatal(err)
}
