// SPDX-License-Identifier: Apache-2.0

// Package follow is the logic of cleatctl follow: it reads every change of a source, an
// etcd or cleat cluster, and hands it to the member on this machine, whose cluster
// repeats it with the same revision.
//
//	source ── snapshot, at the beginning ──────────► admin.Follow.Load
//	       ── watch of all keys ───────────────────► admin.Follow.Replay
//	       ── leases, compactions, HashKV ─────────► compared every few seconds
//	       ── its revision, as often ──────────────► the cluster's lag
//	       ── users, revoked outside certificates ─► as often, and before the keys (access.go)
//	       ── limits, owners of leases ────────────► with the users and the leases (limits.go)
//
// The cluster stores its position, so a follower can exit at any time, and the next one
// resumes there. Two followers may run at once, because the cluster refuses a change that
// it already has.
package follow

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/rpcerror"
)

const (
	compareInterval = 5 * time.Second
	// hashInterval is how often the hashes are compared: etcd reads its whole database
	// for one.
	hashInterval = time.Minute
	retryDelay   = time.Second
	// refusalTime is how long the source has to refuse a snapshot before the cluster begins to
	// follow it, and so to refuse clients.
	refusalTime = time.Second
)

// Follower follows one source.
type Follower struct {
	Source *clientv3.Client // as a user with the root role
	Here   *clientv3.Client // the member on this machine, over its Unix socket
	// Loading is called when a snapshot arrives. It returns a writer that counts the
	// snapshot's bytes, and a function to call after the transfer.
	Loading func() (count io.Writer, end func())
	// Report tells the user about something that has happened.
	Report func(format string, args ...any)
	// Confirm may refuse a take-over without the source, after its lag was reported. It may be nil.
	Confirm func(question string) error
	// Access serves to report what a move would change for the source's clients.
	Access Access

	// Timeout limits each call to a member; zero means 5 seconds. Calls whose work grows
	// with the data get slowFactor times as long.
	Timeout time.Duration

	source, here *clientv3.Client // Source and Here, with a deadline on each call
	calls        admin.FollowClient
	id           uint64 // of the source when this cluster began to follow it
	leases       map[int64]bool
	longLeases   []int64 // see copyLeases
	loaded       bool    // a snapshot, since follow last began
	revocations  []byte  // the digest of those that were copied since follow last began
	warnOfLimits sync.Once

	sourceID, hereID atomic.Uint64 // the present cluster IDs; zero until connect has them
}

// errNeedsSnapshot means that the source has changes that a watch does not report.
var errNeedsSnapshot = errors.New("a snapshot must be loaded")

// refusal is an error that no retry changes.
type refusal struct{ error }

// IsRefusal reports whether following again cannot fix err.
func IsRefusal(err error) bool { return errors.As(err, new(refusal)) }

// divergence is the refusal of a source that has lost changes.
type divergence struct{ error }

func (d divergence) Unwrap() error { return refusal(d) }

// Run follows the source until ctx is done, or until somebody else makes the cluster take
// over. Once it follows, it returns only a refusal.
func (f *Follower) Run(ctx context.Context) error {
	state, err := f.connect(ctx)
	if err != nil {
		return err
	}
	if state.Source == 0 {
		state, err = f.load(ctx)
		if reason.Is(err, reason.HandedOver) { // most likely to this cluster, whose service has started again
			return refusal{err}
		}
		if isExhaustion(err) { // the cluster follows now, so this resumes like an interrupted load
			state, err = f.confirmedState(ctx)
		}
		if err != nil {
			return err
		}
	}
	f.preview(ctx)
	f.Report("Following cluster %x from revision %d on", f.sourceID.Load(), state.Revision)
	for {
		err := f.runWithPauses(ctx, state)
		var changed changedSource
		if !errors.As(err, &changed) {
			f.recordDivergence(ctx, err)
			return err
		}
		if err := f.followSuccessor(ctx, changed); err != nil {
			return err
		}
		now, err := f.confirmedState(ctx)
		if err == nil { // otherwise run fails once, and asks again
			state = now
		}
	}
}

// run follows until ctx is done. It gives up after maxFailures failures at one revision.
func (f *Follower) run(ctx context.Context, state *admin.FollowState, maxFailures int) error {
	for failures := 0; ; {
		err := f.follow(ctx, state.Revision)
		if errors.Is(err, errNeedsSnapshot) {
			err = f.reload(ctx)
		}
		switch {
		case ctx.Err() != nil:
			return nil
		case IsRefusal(err), isExhaustion(err):
			return err
		}
		next, failed := f.confirmedState(ctx)
		if IsRefusal(failed) {
			return failed
		}
		if failed == nil {
			if next.Revision != state.Revision {
				failures = 0
			}
			state = next
		}
		if state.Source == 0 {
			f.Report("This cluster has taken over at revision %d", state.Revision)
			return nil
		}
		if err == nil {
			continue
		}
		failures++
		if failures >= maxFailures {
			return err
		}
		f.Report("Interrupted, trying again: %v", err)
		if backoff.Sleep(ctx, retryDelay) != nil {
			return nil
		}
	}
}

// follow replays the changes after a revision until something fails.
//
// The check of the history holds only while the source keeps running. So the watch is
// opened before it, and a failure of its stream cancels every request in flight.
func (f *Follower) follow(ctx context.Context, after int64) (err error) {
	ctx, stop := context.WithCancelCause(ctx)
	watcher := f.newWatcher(stop)
	var reporting sync.WaitGroup
	defer func() {
		if ctx.Err() != nil && !IsRefusal(err) {
			err = context.Cause(ctx)
		}
		if rpcerror.TooLarge(err) {
			f.Report("The next changes are too large for one message; loading a snapshot")
			err = errNeedsSnapshot
		}
		stop(nil)
		reporting.Wait()
		_ = watcher.Close() // it can only repeat why the watch failed
	}()
	events := watcher.Watch(clientv3.WithRequireLeader(ctx), "", clientv3.WithPrefix(), clientv3.WithRev(after+1), clientv3.WithProgressNotify())
	loaded := f.loaded
	f.loaded, f.revocations = false, nil
	switch err := f.checkSameHistory(ctx, after); {
	case errors.Is(err, errSourceCompacted) && loaded: // the source might compact each snapshot's revision in turn
	case errors.Is(err, errSourceCompacted):
		return f.reportCompacted()
	case err != nil:
		return err
	}
	if err := f.compare(ctx); err != nil {
		return err
	}
	reporting.Go(func() { f.reportLag(ctx) })
	return f.replayWatch(ctx, after, events)
}

func (f *Follower) reportCompacted() error {
	f.Report("The source has compacted changes that are missing here; loading a snapshot")
	return errNeedsSnapshot
}

// replayWatch replays the events of a watch, and compares the rest at intervals. The caller
// cancels ctx afterwards.
func (f *Follower) replayWatch(ctx context.Context, after int64, events clientv3.WatchChan) error {
	tick := time.NewTicker(compareInterval)
	defer tick.Stop()
	hashes := make(chan error, 1)
	nextHash := time.Now()
	first, stalledAt := true, after
	access := &accessCheck{Follower: f}
	for {
		select {
		case r, open := <-events:
			switch {
			case !open:
				return errors.New("the source closed the watch")
			case r.CompactRevision != 0 && r.CancelReason != "":
				f.Report("The source has canceled the watch (%s); loading a snapshot", r.CancelReason)
				return errNeedsSnapshot
			case errors.Is(r.Err(), rpctypes.ErrCompacted):
				return f.reportCompacted()
			case r.Err() != nil:
				return r.Err()
			case len(r.Events) == 0:
				continue
			}
			if err := f.checkComplete(ctx, after, r, first); err != nil {
				return err
			}
			last := r.Events[len(r.Events)-1].Kv.ModRevision
			if err := access.cover(ctx, last); err != nil {
				return err
			}
			if err := f.replay(ctx, after, r.Events); err != nil {
				return err
			}
			first, after = false, last
		case <-tick.C:
			if err := f.compare(ctx); err != nil {
				return err
			}
			if stalledAt == after { // an omitted delete may be the source's last change
				if err := f.checkNotCompacted(ctx, after); err != nil {
					return err
				}
			}
			stalledAt = after
			if time.Now().After(nextHash) {
				nextHash = time.Now().Add(hashInterval)
				go func() { hashes <- f.compareHash(ctx, f.awaitRevision) }() // ends with ctx, and has room for its result
			}
		case err := <-hashes:
			if err != nil {
				return err
			}
			nextHash = time.Now().Add(hashInterval)
		}
	}
}

// reload loads a snapshot while the cluster follows, unless the source has another history.
func (f *Follower) reload(ctx context.Context) error {
	state, err := f.calls.State(ctx, &admin.FollowStateRequest{})
	if err != nil {
		return err
	}
	if err := f.checkBeforeLoad(ctx, state); err != nil && !errors.Is(err, errSourceCompacted) {
		return err
	}
	_, err = f.load(ctx)
	return err
}

// load imports a snapshot of the source. Its size is unknown, so the deadline is for
// each part. The snapshot has all that the source had when it was asked, so it confirms the
// lag, even if the next one is due at once.
func (f *Follower) load(ctx context.Context) (_ *admin.FollowState, err error) {
	asked := time.Now()
	member, revision, err := f.dialCurrentMember(ctx)
	if err != nil {
		return nil, err
	}
	defer member.Close() // it was only read
	ctx, stop := context.WithCancelCause(ctx)
	stalled := time.AfterFunc(f.slowTimeout(), func() { stop(fmt.Errorf("the snapshot has stalled for %v", f.slowTimeout())) })
	defer func() {
		if err != nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		stalled.Stop()
		stop(nil)
	}()
	from, err := clientv3.NewMaintenanceFromMaintenanceClient(pb.NewMaintenanceClient(member), f.Source).Snapshot(ctx)
	if err != nil {
		return nil, fmt.Errorf("get a snapshot of the source: %w", err)
	}
	defer from.Close() // it was only read
	to, err := f.calls.Load(ctx)
	if err != nil {
		return nil, err
	}
	count, end := f.Loading()
	defer end()
	begin := sync.OnceFunc(func() { _ = to.Send(&admin.LoadRequest{Source: f.id}) }) // CloseAndRecv returns why
	defer time.AfterFunc(refusalTime, begin).Stop()
	part := make([]byte, partBytes)
	for {
		n, err := io.ReadFull(from, part)
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, fmt.Errorf("get a snapshot of the source: %w", err)
		}
		begin()
		if n == 0 || to.Send(&admin.LoadRequest{Data: part[:n]}) != nil {
			break // CloseAndRecv returns why
		}
		stalled.Reset(f.slowTimeout())
		_, _ = count.Write(part[:n]) // cannot fail
	}
	stalled.Stop() // the member now applies all of it
	state, err := to.CloseAndRecv()
	f.loaded = err == nil
	switch status.Code(err) {
	case codes.FailedPrecondition, codes.InvalidArgument:
		return nil, refuse(err)
	case codes.ResourceExhausted:
		return nil, exhaustion{err}
	}
	if err == nil && state.Revision >= revision { // otherwise a proxy has passed the calls to different members
		_ = f.confirmLag(ctx, asked) // reportLag tries again, and reports a failure
	}
	return state, err
}
