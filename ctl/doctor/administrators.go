// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"context"
	"net"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

func (e *examination) administrators(ctx context.Context) {
	if e.settings["administrators"] != "any" || e.Status.GetRaft().GetLeader() == 0 { // the queries need a leader
		return
	}
	users, err := e.unrestrictedUsers(ctx)
	if err != nil {
		e.add(Skipped, "administrators", "", "list the users with certificates: %s", status.Convert(err).Message())
	} else if len(users) > 0 {
		e.add(Warning, "administrators", `set administrators = "root" on all members, or enable authentication (cleatctl auth enable)`,
			"authentication is off, so every client certificate, such as that of %q, can remove members, raise alarms and take snapshots", slices.Min(users))
	}
}

// unrestrictedUsers returns the users other than root who have a valid certificate, or
// none if authentication is on.
func (e *examination) unrestrictedUsers(ctx context.Context) (users []string, err error) {
	conn, err := grpc.NewClient("passthrough:///cleat", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", e.Socket)
		}))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, e.Timeout)
	defer cancel()
	auth, err := pb.NewAuthClient(conn).AuthStatus(ctx, new(pb.AuthStatusRequest))
	if err != nil || auth.Enabled {
		return nil, err
	}
	issued, err := admin.NewAdminClient(conn).ListCertificates(ctx, &admin.ListCertificatesRequest{Profile: "client"})
	for _, c := range issued.GetCertificates() {
		if c.GetRevoked() == nil && c.GetName() != "root" {
			users = append(users, c.GetName())
		}
	}
	return users, err
}
