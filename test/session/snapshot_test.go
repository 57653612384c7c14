// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestSnapshotSave_NeedsAQuorumAlsoThroughAnAgent(t *testing.T) {
	t.Parallel()
	one, agent := startWithCA(t), startWaiting(t, "--name=agent")
	agent.must(t, one.createToken(t, "--client ops --role root")+" --agent")
	two := startJoined(t, one, "--name=two")
	testprocess.Eventually(t, "two is a voter", func() error {
		if out := one.must(t, "member list -w json"); strings.Contains(out, `"isLearner":true`) {
			return errors.New(out)
		}
		return nil
	})
	save := "snapshot save " + filepath.Join(t.TempDir(), "backup.db")
	agent.must(t, save)
	two.Signal(t, syscall.SIGKILL)
	two.Wait()

	for name, m := range map[string]member{"member": one, "agent": agent} {
		if _, stderr, ok := m.ctl(t, save); ok || !strings.Contains(stderr, "--consistency s") {
			t.Errorf("at the %s: %s", name, stderr)
		}
	}
	one.must(t, save+" --consistency s")

	// The member refuses by itself, whichever member has served the request before.
	conn, err := grpc.NewClient("unix://"+agent.Socket(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	testprocess.Eventually(t, "the member's refusal", func() error {
		ctx := metadata.AppendToOutgoingContext(t.Context(), admin.LinearizableKey, "true")
		stream, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, new(pb.SnapshotRequest))
		if err == nil {
			_, err = stream.Recv()
		}
		if err == nil {
			t.Fatal("the member has sent a snapshot")
		}
		if !strings.Contains(err.Error(), "--consistency s") {
			return fmt.Errorf("it has returned %w", err)
		}
		return nil
	})
}
