// SPDX-License-Identifier: Apache-2.0

// Package follow is the logic of cleatctl follow: it reads every change of a source, an
// etcd or cleat cluster, and hands it to the member on this machine, whose cluster
// repeats it with the same revision.
//
//	source ── snapshot, at the beginning ──────────► admin.Follow.Load
//	       ── watch of all keys ───────────────────► admin.Follow.Replay
//	       ── leases, users, compactions, HashKV ──► compared every few seconds
//
// The cluster keeps its place, so a follower can end at any time, and the next one goes
// on where it stopped. Two at once disturb nothing: a change that exists already is
// refused.
package follow

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

const (
	// compareInterval is how often leases, users and compactions are compared.
	compareInterval = 5 * time.Second
	// hashInterval is how often the hashes are compared: etcd reads its whole database
	// for one.
	hashInterval = time.Minute
	retryDelay   = time.Second
)

// Follower follows one source.
type Follower struct {
	Source *clientv3.Client // as a user who may read everything
	Here   *clientv3.Client // the member on this machine, over its Unix socket
	// Loading is called when a snapshot arrives. It returns what counts its bytes, and
	// what ends that.
	Loading func() (count io.Writer, end func())
	// Report tells the user about something that has happened.
	Report func(format string, args ...any)

	calls  admin.FollowClient
	id     uint64 // of the source
	leases map[int64]bool
	loaded bool // a snapshot, since follow last began
}

// errNeedsSnapshot means that the source has changes that a watch does not report.
var errNeedsSnapshot = errors.New("a snapshot must be loaded")

// refusal is an error that no retry changes.
type refusal struct{ error }

// connect asks both clusters who they are.
func (f *Follower) connect(ctx context.Context) (*admin.FollowState, error) {
	f.calls = admin.NewFollowClient(f.Here.ActiveConnection())
	members, err := f.Source.MemberList(ctx)
	if err != nil {
		return nil, fmt.Errorf("ask the source for its ID: %w", err)
	}
	f.id = members.Header.ClusterId
	state, err := f.calls.State(ctx, &admin.FollowStateRequest{})
	if err == nil && state.Source != 0 && state.Source != f.id {
		return nil, fmt.Errorf("this cluster follows cluster %x, and --from is a member of cluster %x: check --from", state.Source, f.id)
	}
	return state, err
}

// Run follows the source until ctx ends, or until somebody else makes the cluster take
// over. It returns an error only for what a retry cannot mend.
func (f *Follower) Run(ctx context.Context) error {
	state, err := f.connect(ctx)
	if err != nil {
		return err
	}
	if state.Source == 0 {
		if state, err = f.load(ctx); err != nil {
			return err
		}
	}
	f.Report("Following cluster %x from revision %d on", f.id, state.Revision)
	return f.run(ctx, state)
}

func (f *Follower) run(ctx context.Context, state *admin.FollowState) error {
	for {
		err := f.follow(ctx, state.Revision)
		if errors.Is(err, errNeedsSnapshot) {
			err = f.reload(ctx)
		}
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.As(err, new(refusal)):
			return err
		}
		if next, failed := f.calls.State(ctx, &admin.FollowStateRequest{}); failed == nil {
			state = next
		}
		if state.Source == 0 {
			f.Report("This cluster has taken over at revision %d", state.Revision)
			return nil
		}
		if err == nil {
			continue
		}
		f.Report("Interrupted, trying again: %v", err)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(retryDelay):
		}
	}
}

// follow repeats the changes after a revision until something fails.
//
// The check of the history holds only while the source keeps running. So the watch is
// opened before it, and a failure of its stream cancels every request in flight.
func (f *Follower) follow(ctx context.Context, after int64) (err error) {
	ctx, stop := context.WithCancelCause(ctx)
	watcher := f.newWatcher(stop)
	defer func() {
		if ctx.Err() != nil && !errors.As(err, new(refusal)) {
			err = context.Cause(ctx)
		}
		stop(nil)
		_ = watcher.Close() // it can only repeat why the watch failed
	}()
	events := watcher.Watch(clientv3.WithRequireLeader(ctx), "", clientv3.WithPrefix(), clientv3.WithRev(after+1), clientv3.WithFragment(), clientv3.WithProgressNotify())
	loaded := f.loaded
	f.loaded = false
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
	return f.replayWatch(ctx, after, events)
}

func (f *Follower) reportCompacted() error {
	f.Report("The source has compacted changes that are missing here; loading a snapshot")
	return errNeedsSnapshot
}

// replayWatch repeats the events of a watch, and compares the rest at intervals. The caller
// cancels ctx afterwards.
func (f *Follower) replayWatch(ctx context.Context, after int64, events clientv3.WatchChan) error {
	tick := time.NewTicker(compareInterval)
	defer tick.Stop()
	hashes := make(chan error, 1)
	nextHash := time.Now()
	for {
		select {
		case r, open := <-events:
			switch {
			case !open:
				return errors.New("the source ended the watch")
			case errors.Is(r.Err(), rpctypes.ErrCompacted):
				return f.reportCompacted()
			case r.Err() != nil:
				return r.Err()
			case len(r.Events) == 0:
				continue
			}
			state, err := f.replay(ctx, after, r.Events)
			if err != nil {
				return err
			}
			after = state.Revision
		case <-tick.C:
			if err := f.compare(ctx); err != nil {
				return err
			}
			if time.Now().After(nextHash) {
				nextHash = time.Now().Add(hashInterval)
				go func() { hashes <- f.compareHash(clientv3.WithRequireLeader(ctx)) }() // ends with ctx, and has room for its result
			}
		case err := <-hashes:
			if err != nil {
				return err
			}
			nextHash = time.Now().Add(hashInterval)
		}
	}
}

// replay hands events to the cluster, which then has all changes up to the newest.
func (f *Follower) replay(ctx context.Context, after int64, events []*clientv3.Event) (*admin.FollowState, error) {
	r := &admin.ReplayRequest{After: after}
	for _, e := range events {
		raw, err := proto.Marshal(e)
		if err != nil {
			return nil, fmt.Errorf("encode an event: %w", err)
		}
		r.Events = append(r.Events, raw)
		id := e.GetKv().GetLease()
		if id == 0 || f.leases[id] {
			continue
		}
		l, known, err := f.lease(ctx, id)
		if err != nil {
			return nil, err
		}
		if known {
			r.Leases = append(r.Leases, l)
		}
		f.leases[id] = true
	}
	return f.send(ctx, r)
}

func (f *Follower) send(ctx context.Context, r *admin.ReplayRequest) (*admin.FollowState, error) {
	state, err := f.calls.Replay(ctx, r)
	if status.Code(err) == codes.InvalidArgument {
		return nil, refusal{err}
	}
	return state, err
}

// reload loads a snapshot while the cluster follows, unless the source has another history.
func (f *Follower) reload(ctx context.Context) error {
	state, err := f.calls.State(ctx, &admin.FollowStateRequest{})
	if err != nil {
		return err
	}
	if err := f.checkSameHistory(ctx, state.Revision); err != nil && !errors.Is(err, errSourceCompacted) {
		return err
	}
	_, err = f.load(ctx)
	return err
}

// load takes over a snapshot of the source.
func (f *Follower) load(ctx context.Context) (*admin.FollowState, error) {
	from, err := f.Source.Snapshot(ctx)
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
	part, first := make([]byte, 1<<20), f.id
	for {
		n, err := io.ReadFull(from, part)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, fmt.Errorf("get a snapshot of the source: %w", err)
		}
		if to.Send(&admin.LoadRequest{Source: first, Data: part[:n]}) != nil {
			break // CloseAndRecv returns why
		}
		first = 0
		_, _ = count.Write(part[:n]) // cannot fail
	}
	state, err := to.CloseAndRecv()
	f.loaded = err == nil
	switch status.Code(err) {
	case codes.FailedPrecondition, codes.InvalidArgument, codes.ResourceExhausted:
		return nil, refusal{err}
	}
	return state, err
}
