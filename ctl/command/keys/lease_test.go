// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// refusingLeases ends every stream of renewals with an error. Without one, the lease is gone.
type refusingLeases struct {
	pb.UnimplementedLeaseServer
	err error
}

func (l refusingLeases) LeaseKeepAlive(stream pb.Lease_LeaseKeepAliveServer) error {
	r, err := stream.Recv()
	if err != nil {
		return err
	}
	if l.err != nil {
		return l.err
	}
	return stream.Send(&pb.LeaseKeepAliveResponse{Header: new(pb.ResponseHeader), ID: r.ID})
}

func TestLeaseKeepAlive_ReportsWhyItEnds(t *testing.T) {
	for want, err := range map[string]error{
		"was not renewed, and may expire: etcdserver: permission denied": rpctypes.ErrGRPCPermissionDenied,
		"add --user NAME":    rpctypes.ErrGRPCUserEmpty,
		"expired or revoked": nil,
	} {
		o, timeout := new(ctltest.Admin), "--command-timeout=1m"
		if err != nil {
			timeout = "--command-timeout=200ms" // the delay of the single renewal, which is repeated
		}
		socket := ctltest.Serve(t, o, func(r grpc.ServiceRegistrar) { pb.RegisterLeaseServer(r, refusingLeases{err: err}) })
		code, stdout, stderr := ctltest.Run(t, "lease", "keep-alive", "7", timeout, "--socket", socket)
		if (code == cmdline.ExitOK) != (err == nil) || !strings.Contains(stdout+stderr, want) {
			t.Errorf("exit code %d, want %q in %q", code, want, stdout+stderr)
		}
	}
}

func TestLeaseID_ReadsBothFormsOfANegativeID(t *testing.T) {
	for _, text := range []string{"-000000000000002", "fffffffffffffffe"} {
		if id, err := leaseID(text); id != -2 || err != nil {
			t.Errorf("%s is %d, %v", text, id, err)
		}
	}
}
