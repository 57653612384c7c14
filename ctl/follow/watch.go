// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// newWatcher returns a watcher of the source that calls broken when its stream fails,
// before clientv3 resumes it: the source may return with another history. A response
// of another cluster is such a failure.
func (f *Follower) newWatcher(broken func(error)) clientv3.Watcher {
	return clientv3.NewWatchFromWatchClient(watchClient{pb.NewWatchClient(f.Source.ActiveConnection()), f.checkSource, broken}, f.Source)
}

type watchClient struct {
	pb.WatchClient
	check  func(response any) error
	broken func(error)
}

func (c watchClient) Watch(ctx context.Context, options ...grpc.CallOption) (pb.Watch_WatchClient, error) {
	stream, err := c.WatchClient.Watch(ctx, options...)
	if err != nil {
		return nil, err
	}
	return watchStream{stream, c.check, func(err error) {
		if ctx.Err() == nil { // otherwise clientv3 has closed the stream after its last watch
			c.broken(fmt.Errorf("watch the source: %w", err))
		}
	}}, nil
}

type watchStream struct {
	pb.Watch_WatchClient
	check  func(response any) error
	broken func(error)
}

func (s watchStream) Recv() (*pb.WatchResponse, error) {
	r, err := s.Watch_WatchClient.Recv()
	if err == nil {
		err = s.check(r)
	}
	if err != nil {
		s.broken(err)
	}
	return r, err
}

// checkComplete returns errNeedsSnapshot if a watch response may lack changes. A watch of
// all keys has events at every revision, but etcd 3.4 and early 3.5 omit the deletes of the
// compact revision (etcd#18089). If that revision has puts too, no gap shows it.
func (f *Follower) checkComplete(ctx context.Context, after int64, r clientv3.WatchResponse, first bool) error {
	last := after
	for _, e := range r.Events {
		if e.Kv.ModRevision > last+1 {
			f.Report("The source's watch has skipped revision %d; loading a snapshot", last+1)
			return errNeedsSnapshot
		}
		last = e.Kv.ModRevision
	}
	if !first && r.Header.GetRevision() <= after+1 { // the events were not read from the history
		return nil
	}
	if compacted, err := f.isCompactedAtSource(ctx, after); err != nil || !compacted {
		return err
	}
	if further, err := f.isCompactedAtSource(ctx, after+1); err != nil || further { // then the events are older than the compaction
		return err
	}
	return f.reportCompacted()
}

// checkNotCompacted returns errNeedsSnapshot if the source has compacted a later revision.
func (f *Follower) checkNotCompacted(ctx context.Context, revision int64) error {
	if compacted, err := f.isCompactedAtSource(ctx, revision); err != nil || !compacted {
		return err
	}
	return f.reportCompacted()
}

func (f *Follower) isCompactedAtSource(ctx context.Context, revision int64) (bool, error) {
	_, err := f.source.Get(ctx, "\x00", clientv3.WithRev(revision), clientv3.WithSerializable())
	if err != nil && !isCompacted(err) {
		return false, fmt.Errorf("ask the source for revision %d: %w", revision, err)
	}
	return err != nil, nil
}
