// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// cancelingMember cancels the first watch after it has begun. If the permission is
// revoked, it refuses later ones.
type cancelingMember struct {
	pb.UnimplementedWatchServer
	revoked bool
	watches atomic.Int64
}

func (m *cancelingMember) Watch(stream pb.Watch_WatchServer) error {
	header, reason := &pb.ResponseHeader{Revision: 1}, rpctypes.ErrGRPCPermissionDenied.Error()
	for {
		r, err := stream.Recv()
		if err != nil {
			return err
		}
		if r.GetCreateRequest() == nil {
			continue
		}
		id := m.watches.Add(1)
		if id > 1 && m.revoked { // if sending fails, receiving fails too
			_ = stream.Send(&pb.WatchResponse{Header: header, WatchId: -1, Created: true, Canceled: true, CancelReason: reason})
			continue
		}
		_ = stream.Send(&pb.WatchResponse{Header: header, WatchId: id, Created: true})
		if id == 1 {
			_ = stream.Send(&pb.WatchResponse{Header: header, WatchId: id, Canceled: true, CancelReason: reason})
		}
	}
}

func TestWatch_NamesARevokedPermission(t *testing.T) {
	for want, revoked := range map[string]bool{"permission denied": true, "run the command again with --rev": false} {
		o := new(ctltest.Admin)
		socket := ctltest.Serve(t, o, func(s grpc.ServiceRegistrar) { pb.RegisterWatchServer(s, &cancelingMember{revoked: revoked}) })
		code, stdout, stderr := ctltest.Run(t, "--socket", socket, "watch", "k")
		if code != cmdline.ExitFailed || stdout != "" || !strings.Contains(stderr, want) {
			t.Errorf("exit code %d, output %q, errors %q; want %q", code, stdout, stderr, want)
		}
	}
}
