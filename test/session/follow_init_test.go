// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

const awaitsSource = "serves no clients until cleatctl follow has loaded it"

// dialAsClient returns connections to the socket and to the client port.
func (m member) dialAsClient(t *testing.T, c testcluster.Certificate) (conns []*grpc.ClientConn) {
	t.Helper()
	for target, secure := range map[string]credentials.TransportCredentials{
		m.Endpoint():           insecure.NewCredentials(),
		m.Address(t, "client"): credentials.NewTLS(c.TLS(t)),
	} {
		conn, err := grpc.NewClient(target, grpc.WithTransportCredentials(secure))
		must(t, err)
		t.Cleanup(func() { must(t, conn.Close()) })
		conns = append(conns, conn)
	}
	return conns
}

// checkAwaitsSource checks that the member refuses each kind of request for data. It does not use
// etcd's client, which would repeat them.
func (m member) checkAwaitsSource(t *testing.T, c testcluster.Certificate) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	for _, conn := range m.dialAsClient(t, c) {
		kv, key, errs := pb.NewKVClient(conn), []byte("k"), map[string]error{}
		_, errs["serializable get"] = kv.Range(ctx, &pb.RangeRequest{Key: key, Serializable: true})
		_, errs["get"] = kv.Range(ctx, &pb.RangeRequest{Key: key})
		_, errs["put"] = kv.Put(ctx, &pb.PutRequest{Key: key})
		_, errs["txn"] = kv.Txn(ctx, new(pb.TxnRequest))
		_, errs["lease grant"] = pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 60})
		watch, err := pb.NewWatchClient(conn).Watch(ctx)
		if err == nil {
			create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key}}
			_ = watch.Send(&pb.WatchRequest{RequestUnion: create}) // Recv has the error
			_, err = watch.Recv()
		}
		errs["watch"] = err
		for request, err := range errs {
			if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), awaitsSource) {
				t.Errorf("%s at %s: %v", request, conn.Target(), err)
			}
		}
	}
}

func TestSecondSite_ServesNoClientUntilItIsLoaded(t *testing.T) {
	t.Parallel()
	first, one := startCleatd(t), startWaiting(t, joinable...)
	first.must(t, "put k v")
	if out := one.must(t, "init --second-site"); !strings.Contains(out, awaitsSource) {
		t.Errorf("init printed %q", out)
	}
	alice := one.IssueCertificate(t, "alice")
	one.checkAwaitsSource(t, alice)
	one.Kill()
	one.Start(t)
	one.must(t, "init") // this does not make it an ordinary cluster
	one.checkAwaitsSource(t, alice)
	two := startJoined(t, one, "--name=two")
	two.checkAwaitsSource(t, alice)

	follower := one.startFollow(t, first.Endpoint(), "--retry")
	follower.Await(t, "Following cluster", 1)
	for _, m := range []member{one, two} {
		for _, conn := range m.dialAsClient(t, alice) {
			testprocess.Eventually(t, conn.Target()+" serves", func() error {
				r, err := pb.NewKVClient(conn).Range(t.Context(), &pb.RangeRequest{Key: []byte("k"), Serializable: true})
				if err == nil && r.Count != 1 {
					t.Fatalf("%s serves a store without the source's key", conn.Target())
				}
				return err
			})
		}
	}
	two.refuses(t, "follow --take-over", "put k other")

	one.must(t, "follow --take-over --from="+first.Endpoint())
	if code := follower.AwaitExit(t); code != 0 {
		t.Errorf("after the take-over the follower exited with code %d", code)
	}
	two.must(t, "put k new")
	first.refuses(t, handedOver, "get k")
}

// The member records in its first start that the cluster is a second site. The kill interrupts that start.
func TestSecondSite_StaysOneAfterAKillDuringInit(t *testing.T) {
	t.Parallel()
	m := startWaiting(t)
	command := testprocess.Start(t, m.Command(t, "init", "--second-site"))
	m.Await(t, `msg="cluster founded"`, 1)
	m.Kill()
	command.Kill()
	m.Start(t)
	m.checkAwaitsSource(t, m.IssueCertificate(t, "alice"))
}

// cleatctl-follow.service starts at every boot, also on a machine that has lost its disk.
func TestFollow_CreatesNoCluster(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startWaiting(t)
	first.must(t, "put k v")
	second.refuses(t, "cleatctl init", "follow --from="+first.Endpoint())
	follower := second.startFollow(t, first.Endpoint(), "--retry")
	follower.Await(t, "trying again: .*has no cluster", 1)
	second.checkHasNoCluster(t)

	second.must(t, "init --second-site")
	follower.Await(t, "Following cluster", 1)
	second.awaitValue(t, "k", "v")
}
