// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// A full disk keeps the member behind for as long as the test wants.
func TestStanding_AMemberThatIsFarBehindTakesNoClientsUntilItHasCaughtUp(t *testing.T) {
	members, disks := startOnFakeDisks(t, "wal", 1<<40, 1<<40, 1<<40)
	m, stalled := members[0], members[2]
	security, address := credentials.NewTLS(m.issue()), stalled.d.process.Listeners.Status().GetClient()
	read := func() error {
		conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(security))
		must(t, err)
		defer conn.Close()
		_, err = pb.NewKVClient(conn).Range(testContext(t), &pb.RangeRequest{Key: []byte("k"), Serializable: true})
		return err
	}
	testprocess.Eventually(t, "it serves", read)

	stalled.d.process.Reserve.Set(0)
	disks[2].size.Store(0)
	testprocess.Eventually(t, "the member stalls", func() error {
		if s := stalled.member().services.guard.Status(); !s.GetStalled() {
			return errors.Join(m.put("large", 2*fakeValue), fmt.Errorf("its status is %v", s))
		}
		return nil
	})
	stalled.awaitStatus(func(s *admin.StatusResponse) error {
		if !s.Raft.FarBehind {
			return errors.New("it is not far behind")
		}
		return nil
	})
	testprocess.Eventually(t, "it refuses", func() error {
		if read() == nil {
			return errors.New("it is served")
		}
		return nil
	})

	disks[2].size.Store(1 << 40)
	testprocess.Eventually(t, "it serves again", read)
}
