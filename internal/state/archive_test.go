// SPDX-License-Identifier: Apache-2.0

package state

import (
	"context"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestAwaitUntimed_CountsChangesWithoutARevision(t *testing.T) {
	m, admin := newestFormat(t), Identity{Root: true}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	apply := func(command []byte, wantUntimed bool) {
		t.Helper()
		m.Apply([]Entry{{Index: m.AppliedIndex() + 1, Term: 1, Commands: [][]byte{command}}})
		if err := m.AwaitUntimed(canceled); (err == nil) != wantUntimed {
			t.Errorf("after a command of kind %d: %v, want a time: %t", command[1], err, wantUntimed)
		}
	}
	apply(TimeCommand(1, time.Now()), false)
	for _, change := range [][]byte{
		put("k", "v"),
		LeaseGrantCommand(admin, &pb.LeaseGrantRequest{ID: 1, TTL: 60}),
		LeaseRevokeCommand(admin, &pb.LeaseRevokeRequest{ID: 1}),
		AuthCommand(admin, &pb.AuthRoleAddRequest{Name: "r"}),
	} {
		apply(change, true)
		apply(TimeCommand(2, time.Now()), true) // of another term
		apply(TimeCommand(1, time.Now()), false)
	}
	apply(AuthCommand(admin, &pb.AuthRoleAddRequest{Name: "r"}), false) // refused
}
