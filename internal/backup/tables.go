// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"encoding/binary"
	"encoding/json"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/protofield"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/lease"
)

// writeTables writes everything except keys and ledger.
func (s *Source) writeTables(w *tableWriter) error {
	leases, err := s.View.Leases()
	if err != nil {
		return err
	}
	membership, err := s.View.Membership()
	if err != nil {
		return err
	}
	rules, err := s.View.Rules()
	if err != nil {
		return err
	}
	_ = w.Bucket(file.Lease) // the writer keeps its first error, here and below
	for _, l := range leases {
		_ = w.Put(encodeLease(l))
	}
	s.writeMeta(w, membership)
	writeMembership(w, membership)
	writeAuth(w, rules.Content())
	writeLimits(w, rules.Limits)
	writeOwners(w, leases)
	return nil
}

// The buckets for members, alarms and settings only show where a snapshot comes
// from. A restored cluster gets new ones.

func (s *Source) writeMeta(w *tableWriter, membership state.Membership) {
	conf := confState{Voters: []uint64{}}
	for _, m := range membership.Members {
		switch {
		case m.Unstarted:
		case m.Learner:
			conf.Learners = append(conf.Learners, m.ID)
		default:
			conf.Voters = append(conf.Voters, m.ID)
		}
	}
	_ = w.Bucket(file.Meta)
	_ = w.Put([]byte(file.ConfState), encodeJSON(conf))
	_ = w.Put([]byte(file.ConsistentIndex), binary.BigEndian.AppendUint64(nil, s.View.Index()))
	if rev := s.View.Compacted(); rev >= 0 {
		at := file.AppendRevision(nil, rev, 0, false)
		_ = w.Put([]byte(file.FinishedCompaction), at)
		_ = w.Put([]byte(file.ScheduledCompaction), at)
	}
	_ = w.Put([]byte(file.StorageVersion), []byte(StorageVersion))
	_ = w.Put([]byte(file.Term), binary.BigEndian.AppendUint64(nil, s.Term))
}

// confState is raftpb.ConfState in etcd's JSON encoding.
type confState struct {
	Voters    []uint64 `json:"voters"`
	Learners  []uint64 `json:"learners,omitempty"`
	AutoLeave bool     `json:"auto_leave"`
}

// member is etcd's membership.Member in JSON encoding.
type member struct {
	ID         uint64   `json:"id"`
	PeerURLs   []string `json:"peerURLs"`
	Learner    bool     `json:"isLearner,omitempty"`
	Name       string   `json:"name,omitempty"`
	ClientURLs []string `json:"clientURLs,omitempty"`
}

func encodeJSON(v any) []byte {
	raw, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("backup: encode %T: %v", v, err)) // contains only numbers and strings
	}
	return raw
}

func writeMembership(w *tableWriter, membership state.Membership) {
	_ = w.Bucket(file.Alarm)
	for _, a := range membership.Alarms {
		_ = w.Put(encode(&pb.AlarmMember{MemberID: a.Member, Alarm: a.Type}), nil)
	}
	_ = w.Bucket(file.Members)
	for _, m := range membership.Members {
		_ = w.Put([]byte(hexid.Short(m.ID)), encodeJSON(member{
			ID: m.ID, PeerURLs: m.PeerURLs, Learner: m.Learner, Name: m.Name, ClientURLs: m.ClientURLs,
		}))
	}
	_ = w.Bucket(file.MembersRemoved)
	for _, id := range membership.Removed {
		_ = w.Put([]byte(hexid.Short(id)), []byte("removed"))
	}
	_ = w.Bucket(file.Cluster)
	_ = w.Put([]byte("clusterVersion"), []byte(StorageVersion))
	_ = w.Put([]byte("downgrade"), []byte(`{"target-version":"","enabled":false}`))
}

// Field numbers of leasepb.Lease, whose package belongs to etcd's server.
const (
	leaseID        protowire.Number = 1
	leaseTTL       protowire.Number = 2
	leaseRemaining protowire.Number = 3 // zero: the whole TTL
)

func encodeLease(l lease.Lease) (key, value []byte) {
	number := func(field protowire.Number, n int64) {
		if n != 0 {
			value = protowire.AppendVarint(protowire.AppendTag(value, field, protowire.VarintType), uint64(n))
		}
	}
	number(leaseID, l.ID)
	number(leaseTTL, l.TTL)
	if l.Remaining < l.TTL {
		number(leaseRemaining, l.Remaining)
	}
	return binary.BigEndian.AppendUint64(nil, uint64(l.ID)), value
}

func decodeLease(key, value []byte) (lease.Lease, error) {
	l := lease.Lease{}
	for f, err := range protofield.All(value) {
		if err != nil {
			return l, fmt.Errorf("%w: lease %x: %w", file.ErrDamaged, key, err)
		}
		if f.Type != protowire.VarintType {
			f.Integer = 0
		}
		switch f.Number {
		case leaseID:
			l.ID = int64(f.Integer)
		case leaseTTL:
			l.TTL = int64(f.Integer)
		case leaseRemaining:
			l.Remaining = int64(f.Integer)
		}
	}
	if len(key) != 8 || binary.BigEndian.Uint64(key) != uint64(l.ID) || l.ID == 0 || l.TTL <= 0 || l.TTL > lease.MaxTTL {
		return l, fmt.Errorf("%w: lease %x", file.ErrDamaged, key)
	}
	if l.Remaining <= 0 || l.Remaining > l.TTL {
		l.Remaining = l.TTL
	}
	return l, nil
}
