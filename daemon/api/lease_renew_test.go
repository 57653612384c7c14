// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// gatheringKeeper renews no lease until a number of renewals wait.
type gatheringKeeper struct {
	LeaseKeeper
	waiting *sync.WaitGroup
}

func (k gatheringKeeper) Renew(_ context.Context, id int64) (int64, error) {
	k.waiting.Done()
	k.waiting.Wait()
	return id, nil
}

func TestKeepAlive_RenewalsOfAStreamOverlapAndRespondInOrder(t *testing.T) {
	var waiting sync.WaitGroup
	waiting.Add(maxRenewals)
	s := startServer(t, func(c *Config) { c.LeaseKeeper = gatheringKeeper{c.LeaseKeeper, &waiting} })
	stream, err := pb.NewLeaseClient(s.dial(t)).LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for id := range int64(maxRenewals) {
		err = errors.Join(err, stream.Send(&pb.LeaseKeepAliveRequest{ID: id + 1}))
	}
	if err := errors.Join(err, stream.CloseSend()); err != nil {
		t.Fatal(err)
	}
	for id := range int64(maxRenewals) {
		if r, err := stream.Recv(); err != nil || r.ID != id+1 || r.TTL != id+1 {
			t.Fatalf("response %d: %v, %v", id+1, r, err)
		}
	}
	if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("after the last response: %v", err)
	}
}
