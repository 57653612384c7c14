// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/lease"
)

// newFenceable returns a machine that has applied entry 1.
func newFenceable(t *testing.T, format uint32) *Machine {
	t.Helper()
	m, root := newMachine(t), Identity{Root: true}
	mustApply(t, m, 1, MemberSetCommand(root, Member{ID: 1, Name: "one", Format: format}), FormatCommand(format),
		LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: 5, TTL: 60}))
	return m
}

func fenceCommand(action FenceAction, successor, index uint64) []byte {
	return FenceCommand(Identity{Root: true}, action, successor, index)
}

func TestFence_RefusesChangesOfWhatTheSuccessorCopies(t *testing.T) {
	m, root := newFenceable(t, FenceFormat), Identity{Root: true}
	record := func(bucket string) []byte {
		return LedgerCommand(time.Time{}, []Op{{Bucket: bucket, Key: []byte("serial"), Value: []byte("v")}})
	}
	refused := [][]byte{
		put("a", "1"), TxnCommand(root, &pb.TxnRequest{}), CompactCommand(root, &pb.CompactionRequest{Revision: 2}),
		DeleteRangeCommand(root, &pb.DeleteRangeRequest{Key: []byte("a")}),
		LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: 6, TTL: 60}),
		LeaseRevokeCommand(root, &pb.LeaseRevokeRequest{ID: 6}), ExpireCommand(term, []lease.Ref{{ID: 5, Granted: 1}}),
		AuthCommand(root, &pb.AuthRoleAddRequest{Name: "app"}), record("pki/revoked-outside"),
	}
	expect := func(when string, results [][]byte, want error) {
		t.Helper()
		for i, r := range results {
			if _, err := ParseResult(r); !errors.Is(err, want) {
				t.Errorf("%s: command %d: %v, want %v", when, i, err, want)
			}
		}
	}
	raise := [][]byte{fenceCommand(RaiseFence, 7, 0)}
	expect("in the same entry", mustApply(t, m, 2, append(raise, refused...)...)[1:], ErrFenced)
	m = withMaxFormat(t, m, Format, func(err error) { t.Error(err) })
	expect("after a restart", mustApply(t, m, 3, append(refused, FollowCommand(9))...), ErrFenced)
	expect("the cluster's own affairs", mustApply(t, m, 4,
		record("pki/revoked_x509_certs"), MemberAddCommand(root, Member{ID: 2, Unstarted: true}),
		AlarmCommand(root, Alarm{Type: pb.AlarmType_CORRUPT}, false)), nil)
	expect("after the lift", mustApply(t, m, 5, append([][]byte{fenceCommand(LiftFence, 7, 0)}, refused...)...), nil)
	expect("a recovery", mustApply(t, m, 6, raise[0], RecoverCommand(8, 1, 1000)), nil)
	expect("after a recovery", mustApply(t, m, 7, refused...), ErrFenced)
}

func TestFence_ClosesOrIsLiftedButNeverBoth(t *testing.T) {
	m := newFenceable(t, FenceFormat)
	raised, closed := Fence{Successor: 7, Index: 5}, Fence{Successor: 7, Index: 5, Closed: true}
	for i, step := range []struct {
		name    string
		command []byte
		want    Fence
	}{
		{"raise", fenceCommand(RaiseFence, 7, 0), Fence{Successor: 7, Index: 2}},
		{"lift", fenceCommand(LiftFence, 7, 0), Fence{}},
		{"close after the lift", fenceCommand(CloseFence, 7, 2), Fence{}},
		{"raise again", fenceCommand(RaiseFence, 7, 0), raised},
		{"close the lifted fence", fenceCommand(CloseFence, 7, 2), raised},
		{"another cluster raises", fenceCommand(RaiseFence, 8, 0), raised},
		{"another cluster closes", fenceCommand(CloseFence, 8, 5), raised},
		{"another cluster lifts", fenceCommand(LiftFence, 8, 0), raised},
		{"close", fenceCommand(CloseFence, 7, 5), closed},
		{"lift after the closing", fenceCommand(LiftFence, 7, 0), closed},
		{"a repeated command raises", fenceCommand(RaiseFence, 7, 0), closed},
		{"and closes", fenceCommand(CloseFence, 7, 5), closed},
		{"lift by force", UnfenceCommand(Identity{Root: true}, 7, 100), Fence{}},
	} {
		reply, err := ParseResult(mustApply(t, m, uint64(i+2), step.command)[0])
		got, malformed := FenceOf(reply)
		if err != nil || malformed != nil || got != step.want || m.Fence() != step.want {
			t.Fatalf("%s: replied %+v, %v; has %+v, want %+v", step.name, got, err, m.Fence(), step.want)
		}
	}
}

func TestUnfence_BeginsAHistoryOnlyInAClosedCluster(t *testing.T) {
	m, unfence := newFenceable(t, FenceFormat), UnfenceCommand(Identity{Root: true}, 7, 100)
	mustApply(t, m, 2, put("a", "1"), fenceCommand(RaiseFence, 7, 0), unfence)
	if revision := m.Store().Revision(); revision != 2 || m.Fence().Raised() {
		t.Errorf("a fenced cluster has revision %d and the fence %+v", revision, m.Fence())
	}
	mustApply(t, m, 3, fenceCommand(RaiseFence, 7, 0), fenceCommand(CloseFence, 7, 3), unfence, unfence)
	if s := m.Store(); s.Revision() != 100 || s.Compacted() != 100 || m.Fence().Raised() {
		t.Errorf("a closed cluster has revision %d, compacted %d, and the fence %+v", s.Revision(), s.Compacted(), m.Fence())
	}
}

func TestFence_NeedsItsFormat(t *testing.T) {
	m := newFenceable(t, FenceFormat-1)
	_, err := ParseResult(mustApply(t, m, 2, fenceCommand(RaiseFence, 7, 0))[0])
	if !errors.Is(err, ErrFormat) || m.Fence().Raised() {
		t.Errorf("%v, fence %+v", err, m.Fence())
	}
}
