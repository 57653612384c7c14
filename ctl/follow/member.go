// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/internal/backoff"
)

// dialCurrentMember returns a connection to one member of the source, for a snapshot, and the
// source's revision. The caller closes the connection.
//
// A snapshot is a member's own state, however old, and does not name its cluster. So the member
// must first serve a linearizable read: that shows its cluster, and that it has caught up. The
// order is random, or a member that cannot make snapshots would be asked at every attempt.
func (f *Follower) dialCurrentMember(ctx context.Context) (conn *grpc.ClientConn, revision int64, err error) {
	for began := time.Now(); ; _ = backoff.Sleep(ctx, pollInterval) {
		endpoints := f.Source.Endpoints()
		for _, i := range rand.Perm(len(endpoints)) {
			conn, revision, err = f.dialIfCurrent(ctx, endpoints[i])
			if err == nil || IsRefusal(err) {
				return conn, revision, err
			}
		}
		if !isMemberFailure(err) || ctx.Err() != nil || time.Since(began) >= f.timeout() {
			return nil, 0, fmt.Errorf("find a member of the source for a snapshot: %w", err)
		}
	}
}

func (f *Follower) dialIfCurrent(ctx context.Context, endpoint string) (*grpc.ClientConn, int64, error) {
	conn, err := f.Source.Dial(endpoint)
	if err != nil {
		return nil, 0, err
	}
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), f.timeout())
	defer cancel()
	read, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte{0}, CountOnly: true})
	if err == nil {
		err = f.checkSource(read)
	}
	if err != nil {
		_ = conn.Close() // err is the reason
		return nil, 0, err
	}
	return conn, read.Header.GetRevision(), nil
}
