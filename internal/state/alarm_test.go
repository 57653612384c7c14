// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/lease"
)

func TestAlarm_CorruptRefusesWrites(t *testing.T) {
	m := newMachine(t)
	root := Identity{Root: true}
	mustApply(t, m, 1, LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: 5, TTL: 60}))
	alarm := Alarm{Type: pb.AlarmType_CORRUPT, Member: 7}
	commands := func() [][]byte {
		return [][]byte{
			put("a", "1"), TxnCommand(root, &pb.TxnRequest{}), DeleteRangeCommand(root, &pb.DeleteRangeRequest{Key: []byte("a")}),
			CompactCommand(root, &pb.CompactionRequest{Revision: 2}), LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: 6, TTL: 60}),
			LeaseRevokeCommand(root, &pb.LeaseRevokeRequest{ID: 5}),
		}
	}
	results := mustApply(t, m, 2, append([][]byte{AlarmCommand(root, alarm, true)}, commands()...)...)
	for i, r := range append(results[1:], mustApply(t, m, 3, commands()...)...) {
		if _, err := ParseResult(r); !errors.Is(err, ErrCorrupt) {
			t.Errorf("command %d: %v", i, err)
		}
	}
	again := withMaxFormat(t, m, 1, func(err error) { t.Error(err) })
	if !slices.Equal(again.Alarms(), []Alarm{alarm}) || m.Store().Revision() != 1 {
		t.Errorf("alarms %v, revision %d", again.Alarms(), m.Store().Revision())
	}
	for i, r := range mustApply(t, again, 4, AlarmCommand(root, alarm, false), put("a", "1")) {
		if _, err := ParseResult(r); err != nil {
			t.Errorf("after the alarm: %d: %v", i, err)
		}
	}
	if len(again.Alarms()) != 0 {
		t.Errorf("alarms %v", again.Alarms())
	}
}

func TestAlarm_CorruptPostponesExpiries(t *testing.T) {
	for format, leases := range map[uint32]int{fencedExpiryFormat - 1: 0, fencedExpiryFormat: 1} {
		m, root, alarm := newMachine(t), Identity{Root: true}, Alarm{Type: pb.AlarmType_CORRUPT}
		mustApply(t, m, 1, MemberSetCommand(root, Member{ID: 1, Name: "one", Format: format}), FormatCommand(format),
			LeaseGrantCommand(root, &pb.LeaseGrantRequest{ID: 1, TTL: 10}))
		expire := ExpireCommand(term, []lease.Ref{{ID: 1, Granted: 1}})
		mustApply(t, m, 2, AlarmCommand(root, alarm, true), expire)
		if m.Leases().Len() != leases {
			t.Errorf("format %d: %d leases under the alarm, want %d", format, m.Leases().Len(), leases)
		}
		mustApply(t, m, 3, AlarmCommand(root, alarm, false), expire)
		if m.Leases().Len() != 0 {
			t.Errorf("format %d: the lease does not expire after the alarm", format)
		}
	}
}
