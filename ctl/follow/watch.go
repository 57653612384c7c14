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
// before clientv3 resumes it: the source may return with another history.
func (f *Follower) newWatcher(broken func(error)) clientv3.Watcher {
	return clientv3.NewWatchFromWatchClient(watchClient{pb.NewWatchClient(f.Source.ActiveConnection()), broken}, f.Source)
}

type watchClient struct {
	pb.WatchClient
	broken func(error)
}

func (c watchClient) Watch(ctx context.Context, options ...grpc.CallOption) (pb.Watch_WatchClient, error) {
	stream, err := c.WatchClient.Watch(ctx, options...)
	if err != nil {
		return nil, err
	}
	return watchStream{stream, func(err error) {
		if ctx.Err() == nil { // otherwise clientv3 has closed the stream after its last watch
			c.broken(fmt.Errorf("watch the source: %w", err))
		}
	}}, nil
}

type watchStream struct {
	pb.Watch_WatchClient
	broken func(error)
}

func (s watchStream) Recv() (*pb.WatchResponse, error) {
	r, err := s.Watch_WatchClient.Recv()
	if err != nil {
		s.broken(err)
	}
	return r, err
}
