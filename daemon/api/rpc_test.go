// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/cleatd/cleat/daemon/api/admission"
)

func TestRPC_ChecksMetadata(t *testing.T) {
	s := startServer(t, nil)
	client := pb.NewKVClient(s.dial(t))
	get := func(pairs ...string) error {
		ctx := metadata.AppendToOutgoingContext(t.Context(), pairs...)
		_, err := client.Range(ctx, &pb.RangeRequest{Key: []byte("k")})
		return err
	}
	if err := get(rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader); err != nil {
		t.Error(err)
	}
	s.node.fail(nodeFaults{leaderOff: true})
	if err := get(rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader); err == nil || err.Error() != rpctypes.ErrGRPCNoLeader.Error() {
		t.Errorf("got %v", err)
	}
	// gRPC's client refuses to send this.
	ctx := peer.NewContext(t.Context(), &peer.Peer{AuthInfo: &admission.Peer{}})
	ctx = metadata.NewIncomingContext(ctx, metadata.Pairs(rpctypes.MetadataClientAPIVersionKey, "\xff\xfe"))
	if err := s.dispatcher.begin(ctx, new(caller), toNobody, &s.dispatcher.metrics.unaryClients); err != rpctypes.ErrGRPCInvalidClientAPIVersion {
		t.Errorf("got %v", err)
	}
}

func TestStreams_RequiringALeaderEndWithoutOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &soloNode{}
		base, stop := context.WithCancel(t.Context())
		var open streams
		var group sync.WaitGroup
		group.Go(func() { open.watchLeader(base, node) })
		defer group.Wait()
		defer stop()
		requiring, end := open.add(t.Context(), streamNeeds{leader: true})
		defer end()
		other, end := open.add(t.Context(), streamNeeds{})
		defer end()

		node.fail(nodeFaults{leaderOff: true})
		time.Sleep(2*leaderCheckInterval + leaderCheckInterval/2)
		node.fail(nodeFaults{})
		time.Sleep(leaderCheckInterval)
		if requiring.Err() != nil {
			t.Fatal("a stream ended although the leader was back in time")
		}
		node.fail(nodeFaults{leaderOff: true})
		time.Sleep(3*leaderCheckInterval + leaderCheckInterval/2)
		if !errors.Is(context.Cause(requiring), errLeaderLost) {
			t.Errorf("the stream did not end: %v", context.Cause(requiring))
		}
		if other.Err() != nil {
			t.Error("a stream that does not require a leader ended")
		}
	})
}
