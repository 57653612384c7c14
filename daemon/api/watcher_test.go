// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/api/admission"
)

func TestWatch_ServesUsersInTurn(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn, turns := s.dial(t), s.services.watch.batchReads
	if err := putKey(t.Context(), conn, "a"); err != nil {
		t.Fatal(err)
	}
	turns.Resize(1)
	turns.TryAcquire(1)
	awaitWaiting := func(n int) {
		eventually(t, func() error {
			if turns.Waiting() != n {
				return fmt.Errorf("%d wait, want %d", turns.Waiting(), n)
			}
			return nil
		})
	}
	watchHistory := func(user string) pb.Watch_WatchClient {
		stream, err := pb.NewWatchClient(conn).Watch(withToken(t.Context(), logIn(t, conn, user)))
		if err != nil {
			t.Fatal(err)
		}
		create := &pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 1}
		if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
			t.Fatal(err)
		}
		if r, err := stream.Recv(); err != nil || r.Canceled {
			t.Fatal(r, err)
		}
		return stream
	}
	watchHistory("alice")
	awaitWaiting(1)
	go turns.Acquire(t.Context(), admission.FairClient{User: "alice"}, 1) // never releases its turn
	awaitWaiting(2)
	last := watchHistory("root")
	awaitWaiting(3)
	turns.Release(1)
	if r, err := last.Recv(); err != nil || len(r.Events) != 1 {
		t.Errorf("the other user got %v, %v; want the event before alice's second turn", r, err)
	}
}
