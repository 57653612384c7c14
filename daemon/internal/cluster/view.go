// SPDX-License-Identifier: Apache-2.0

package cluster

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// View is one member's access to its cluster, from the opening of its raft log until
// it stops. It is immutable, and safe for concurrent use.
type View struct {
	ClusterID uint64
	Self      uint64 // the ID of this member
	Node      *raft.Node
	Machine   *state.Machine
	Store     *kv.Store
	Peers     *peer.Transport // nil: the member has no peer listener
}

// MemberIDs returns the IDs of all members in raft's configuration.
func (v View) MemberIDs() []uint64 {
	var ids []uint64
	for _, m := range v.Node.Members() {
		ids = append(ids, m.ID)
	}
	return ids
}

// InMemberList reports whether raft's configuration contains this member.
func (v View) InMemberList() bool {
	_, listed := FindMember(v.Node.Members(), v.Self)
	return listed
}

// KnowsMember reports whether a member is or was in the cluster, as far as this one knows.
func (v View) KnowsMember(id uint64) bool {
	_, registered := v.Machine.Member(id)
	return registered || v.Machine.Removed(id) || slices.Contains(v.MemberIDs(), id)
}

// HasOtherVoters reports whether raft's configuration has a voter besides this member.
func (v View) HasOtherVoters() bool {
	return slices.ContainsFunc(v.Node.Members(), func(m raft.Member) bool { return !m.Learner && m.ID != v.Self })
}

// MemberName returns the member's name, or its ID if the name is unknown.
func (v View) MemberName(id uint64) string {
	if row, known := v.Machine.Member(id); known && row.Name != "" {
		return row.Name
	}
	return hexid.Padded(id)
}

// IsCorrupt reports whether a CORRUPT alarm stands.
func IsCorrupt(machine *state.Machine) bool {
	return slices.ContainsFunc(machine.Alarms(), func(a state.Alarm) bool { return a.Type == pb.AlarmType_CORRUPT })
}
