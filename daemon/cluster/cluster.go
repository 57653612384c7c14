// SPDX-License-Identifier: Apache-2.0

// Package cluster has what all parts of a member need to know about their cluster.
// It holds no state of its own, so the other packages below daemon share it
// without depending on each other.
package cluster

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"net/url"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/peer"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// The first byte of a request between members that does not go through the log.
// The numbers are part of the protocol between versions.
const (
	RequestLease byte = iota + 1
	RequestRemoval
	RequestHash
	RequestRepair
)

// StartTimeout bounds the steps of a start that wait for a quorum.
const StartTimeout = 30 * time.Second

// StatusTimeout bounds the status request to another member. A healthy
// member responds within milliseconds, and the caller waits for the slowest.
const StatusTimeout = 2 * time.Second

// WithinHalf is context.WithTimeout, but takes at most half of the time until ctx is done.
// So the caller can still use the result of a step that has timed out.
func WithinHalf(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if end, bounded := ctx.Deadline(); bounded {
		timeout = min(timeout, time.Until(end)/2)
	}
	return context.WithTimeout(ctx, timeout)
}

// Root is the identity of the commands that a member proposes on its own.
var Root = state.Identity{Root: true, Name: "root"}

// NewID returns a random ID above zero that fits a signed number, because etcd's
// tools print IDs as either.
func NewID() uint64 {
	var b [8]byte
	for {
		_, _ = rand.Read(b[:]) // never fails
		if id := binary.BigEndian.Uint64(b[:]) >> 1; id != 0 {
			return id
		}
	}
}

// Committed reads the result of a command that returns no data. It returns false
// if a condition of a ledger command did not hold.
func Committed(result []byte, err error) (bool, error) {
	if err != nil {
		return false, err
	}
	_, err = state.ParseResult(result)
	if errors.Is(err, state.ErrConflict) {
		return false, nil
	}
	return err == nil, err
}

// FindMember looks a member up in raft's configuration.
func FindMember(servers []raft.Member, id uint64) (raft.Member, bool) {
	for _, s := range servers {
		if s.ID == id {
			return s, true
		}
	}
	return raft.Member{}, false
}

// PeerHost returns host and port of a member's first peer URL.
func PeerHost(urls []string) (string, error) {
	if len(urls) == 0 {
		return "", status.Error(codes.InvalidArgument, "a member needs a peer URL, such as https://HOST:2380")
	}
	u, err := url.Parse(urls[0])
	if err != nil || u.Scheme != "https" || u.Port() == "" {
		return "", status.Errorf(codes.InvalidArgument, "%q is not a peer URL; use https://HOST:2380", urls[0])
	}
	return u.Host, nil
}

// View is one member's access to its cluster, from the opening of its raft log until
// it stops. It is immutable, and safe for concurrent use.
type View struct {
	ClusterID uint64
	Self      uint64 // the ID of this member
	State     lifecycle.State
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

// LagReport returns the members that lag, or nil if this one does not know them.
func (v View) LagReport() *admin.LagReport {
	lags, known := v.Node.Lagging()
	if !known {
		return nil
	}
	report := new(admin.LagReport)
	for _, l := range lags {
		report.Members = append(report.Members, &admin.Lag{Member: l.Member, LogBytes: l.LogBytes, CheckpointBytes: l.CheckpointBytes, Losing: l.Losing})
	}
	return report
}

// MemberName returns the member's name, or its ID if the name is unknown.
func (v View) MemberName(id uint64) string {
	if row, known := v.Machine.Member(id); known && row.Name != "" {
		return row.Name
	}
	return hexid.Padded(id)
}

// AdvanceClock proposes the command of [state.Machine.AdvanceClock]. Only the leader calls it.
func (v View) AdvanceClock(ctx context.Context, now time.Time) error {
	return v.Machine.AdvanceClock(now, func(command []byte) error {
		_, err := Committed(v.Node.Propose(ctx, command))
		return err
	})
}

// Await waits for a condition on the members, the format or the source of the
// cluster. It returns ctx's error.
func (v View) Await(ctx context.Context, holds func() bool) error {
	for ctx.Err() == nil {
		changed := v.Machine.MembersChanged()
		if holds() {
			break
		}
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
	return ctx.Err()
}

// IsCorrupt reports whether a CORRUPT alarm stands.
func IsCorrupt(machine *state.Machine) bool {
	return slices.ContainsFunc(machine.Alarms(), func(a state.Alarm) bool { return a.Type == pb.AlarmType_CORRUPT })
}
