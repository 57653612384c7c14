// SPDX-License-Identifier: Apache-2.0

// Package memberlist adapts etcd's member list to clients without a certificate.
package memberlist

import (
	"context"
	"net"
	"path/filepath"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

// AdvertisedKey in the metadata of etcd's MemberList request, with any value, asks for the
// client URLs that the members advertise. Without it, an agent and a member's Unix socket
// return their own address instead.
const AdvertisedKey = "cleat-advertised-urls"

// Local returns the member list for a client that has connected to a local address
// without TLS. That address replaces all client URLs: a client that refreshes its endpoints
// would switch to them, and has no certificate. ctx is that of the server's call.
func Local(ctx context.Context, members []*pb.Member, local net.Addr) []*pb.Member {
	if len(metadata.ValueFromIncomingContext(ctx, AdvertisedKey)) > 0 {
		return members
	}
	url := "http://" + local.String()
	if local.Network() == "unix" {
		path, _ := filepath.Abs(local.String()) // it fails only if the working directory is gone
		url = "unix://" + path
	}
	listed := make([]*pb.Member, len(members))
	for i, m := range members {
		listed[i] = proto.CloneOf(m)
		if len(m.ClientURLs) > 0 { // a member that has not started has none
			listed[i].ClientURLs = []string{url}
		}
	}
	return listed
}
