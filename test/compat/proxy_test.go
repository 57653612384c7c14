// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/agent/proxy"
	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// cleatProxy is a member that clients reach through an agent's proxy, without
// the agent's HTTP server.
var cleatProxy = variant{"proxy", func(t testing.TB, flags ...string) endpoint { return startCleatProxy(t, "", flags) }}

// cleatTenant is cleatProxy for a tenant: to its programs, the keys below a prefix
// are all there are.
var cleatTenant = variant{"tenant", func(t testing.TB, flags ...string) endpoint { return startCleatProxy(t, "tenants/a", flags) }}

// grpcVariants serve scenarios without HTTP.
var grpcVariants = []variant{cleatSocket, cleatTLS, cleatProxy}

// Serializable reads that are repeated are answered by the proxy itself.
func TestRange_Repeated(t *testing.T) {
	compareWithEtcd(t, []variant{cleatProxy, cleatTenant}, func(s *server) {
		writeHistory(s)
		for _, w := range keyRanges {
			for _, r := range optionPairs(w) {
				r.(*pb.RangeRequest).Serializable = true
				s.send(r)
			}
			s.send(put("a", w.key), del("c", ""), put("c", w.end))
		}
		if s.cachedReads != nil && s.cachedReads.Load() == 0 {
			s.Error("the proxy has answered no read")
		}
	})
}

// tenantVariants also serve scenarios in which only compactions and lists of leases
// concern the whole cluster.
var tenantVariants = []variant{cleatSocket, cleatTLS, cleatProxy, cleatTenant}

// sampled returns the variants for a scenario whose kind of request another scenario
// sends at every listener: the socket alone, or all of them with -every-listener.
func sampled(variants []variant) []variant {
	if *everyListener {
		return variants
	}
	return []variant{cleatSocket}
}

func startCleatProxy(t testing.TB, namespace string, flags []string) endpoint {
	t.Helper()
	member := testcluster.Start(t, flags...).Socket()
	conn, err := grpc.NewClient("unix:"+member, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	socket := filepath.Join(testprocess.TempDir(t), "proxy.sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	cached := new(atomic.Int64)
	p := proxy.New(conn, proxy.Options{Namespace: namespace, OnCachedRead: func() { cached.Add(1) }})
	served := make(chan error, 1)
	go func() { served <- p.Serve(l) }()
	t.Cleanup(func() {
		p.Close(context.Background())
		if err := <-served; err != nil {
			t.Errorf("proxy: %v", err)
		}
		_ = conn.Close()
	})
	return endpoint{socket: socket, memberSocket: member, cachedReads: cached}
}

// connFor returns the connection for a request. What a tenant may not do goes to the
// member.
func (s *server) connFor(r proto.Message) *grpc.ClientConn {
	switch r.(type) {
	case *pb.CompactionRequest, *pb.LeaseLeasesRequest:
		if s.memberSocket != "" {
			return connect(s.TB, s.name, endpoint{socket: s.memberSocket}).conn
		}
	}
	return s.conn
}
