// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestDivergence_StopsTheMemberBeforeALinearizableRead(t *testing.T) {
	members := startThreeUnchecked(t)
	leader, odd := members[0], members[1]
	testprocess.Eventually(t, "the newest format", func() error {
		if _, err := odd.client.Get(testContext(t), "k"); err != nil || odd.member().storage.machine.Format() < state.Format {
			return errors.Join(err, errors.New("it has an older one"))
		}
		return nil
	})
	ghost := state.PutCommand(cluster.Root, &pb.PutRequest{Key: []byte("k"), Value: []byte("never committed")})
	for applied := false; !applied; { // the cluster's own entries may take the index
		results := odd.member().storage.machine.Apply([]state.Entry{{Index: odd.member().storage.machine.AppliedIndex() + 1, Commands: [][]byte{ghost}}})
		applied = results[0] != nil
	}
	for range 2 {
		leader.mustPut("other", "v")
	}
	again := odd.restartOptions()
	if err := odd.member().consensus.node.AwaitReadIndex(testContext(t)); err == nil {
		t.Error("the diverged member allowed a linearizable read")
	}
	if err := odd.awaitExit(); !errors.Is(err, raft.ErrDiverged) || !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "member remove") {
		t.Errorf("it exited with %v", err)
	}
	if r, err := leader.client.Get(testContext(t), "k"); err != nil || r.Count != 0 {
		t.Errorf("the others: %v, %v", r, err)
	}
	d, err := Open(t.Context(), again)
	if err == nil {
		_ = d.Close() // the test has failed
	}
	if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), raft.ErrDiverged.Error()) {
		t.Errorf("its next start: %v; want a refusal, so that no checkpoint replaces its data", err)
	}

	copied := again
	copied.Config.DataDir = shortDir(t)
	copyData(t, again.Config.DataDir, copied.Config.DataDir)
	d, err = Open(t.Context(), copied)
	if err == nil {
		_ = d.Close() // the test has failed
	}
	if !errors.Is(err, ErrConfig) || strings.Contains(err.Error(), again.Config.DataDir) {
		t.Errorf("the start of a copy: %v; want a refusal that does not advise to change the original", err)
	}
	_, err = Recover(copied, restore.RecoverOptions{})
	must(t, err)
	startMember(t, copied).has("k")
}
