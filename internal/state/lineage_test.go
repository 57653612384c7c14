// SPDX-License-Identifier: Apache-2.0

package state

import (
	"maps"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
)

func wantLineage(t *testing.T, m *Machine, when string, want Lineage) {
	t.Helper()
	view, err := m.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	got, err := view.Lineage()
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("%s: the lineage is %v, %v, want %v", when, got, err, want)
	}
}

func TestLineage_KeepsTheLastRevisionOfEachFormerCluster(t *testing.T) {
	root := Identity{Root: true}
	put := PutCommand(root, &pb.PutRequest{Key: []byte("k")})
	m := newMachine(t)
	mustFollow(t, m, FormCommand(1), MemberSetCommand(root, Member{ID: 1, Name: "one", Format: Format}), FormatCommand(Format))
	change := kv.Change{Main: 5, Key: []byte("k"), Record: kv.NewRecord([]byte("k"), nil, 5, 5, 1, 0)}
	mustFollow(t, m, FollowCommand(42), ReplayCommand(1, []kv.Change{change}))
	wantLineage(t, m, "while it follows", Lineage{1: 5, 42: 5})
	mustFollow(t, m, SuccessorCommand(42, 43), TakeOverCommand(), put)
	wantLineage(t, m, "after a take-over", Lineage{1: 6, 43: 5})
	mustFollow(t, m, RecoverCommand(2, 1, 100), put)
	wantLineage(t, m, "after a recovery", Lineage{1: 6, 2: 101, 43: 5})
}

// Members of earlier versions apply the same take-over, and must get the same state.
func TestLineage_HasOnlyRecoveriesInEarlierFormats(t *testing.T) {
	m := newFollower(t)
	mustFollow(t, m, FormCommand(1), TakeOverCommand(), RecoverCommand(2, 1, 100))
	wantLineage(t, m, "after a take-over and a recovery", Lineage{1: 1, 2: 100})
}
