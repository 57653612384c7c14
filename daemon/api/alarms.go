// SPDX-License-Identifier: Apache-2.0

package api

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/state"
)

type alarmSources struct {
	machine      *state.Machine
	memberID     uint64
	diskHasSpace func() bool     // may be nil
	shortMembers func() []uint64 // may be nil
}

// list returns the cluster's alarms, and NOSPACE for each member whose full disk
// makes this one refuse writes. Those are not replicated, and clear when there is
// space again.
func (s *alarmSources) list() []*pb.AlarmMember {
	var alarms []*pb.AlarmMember
	for _, a := range s.machine.Alarms() {
		alarms = append(alarms, &pb.AlarmMember{MemberID: a.Member, Alarm: a.Type})
	}
	var short []uint64
	if s.diskHasSpace != nil && !s.diskHasSpace() {
		short = append(short, s.memberID)
	}
	if s.shortMembers != nil {
		short = append(short, s.shortMembers()...)
	}
	for _, id := range short {
		full := &pb.AlarmMember{MemberID: id, Alarm: pb.AlarmType_NOSPACE}
		if !slices.ContainsFunc(alarms, func(a *pb.AlarmMember) bool { return proto.Equal(a, full) }) {
			alarms = append(alarms, full)
		}
	}
	return alarms
}
