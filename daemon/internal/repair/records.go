// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/state"
)

const (
	bucket   = "members/repairs" // of the ledger, by the ID of the corrupt member
	day      = 24 * time.Hour
	tokenTTL = 30 * day // the longest that a token may have: after the removal it is the only credential

	// maxTokenAge is the age at which a token is replaced before the removal. An older one may
	// have expired, or name a root that was rotated since.
	maxTokenAge = 10 * time.Minute
)

// record is one repair. It has begun once its member is removed.
type record struct {
	Member    uint64        `json:"member"`
	Successor uint64        `json:"successor"` // the ID that the token reserves
	Token     string        `json:"token"`     // its ID
	Name      string        `json:"name"`
	Cause     string        `json:"cause"`
	Time      time.Time     `json:"time"`             // when the token was created
	Uptime    time.Duration `json:"uptime"`           // of the cluster, by which the record ages
	Proven    bool          `json:"proven,omitempty"` // the leader had the member's whole history
	Closed    bool          `json:"closed,omitempty"` // an administrator has retired the machine
	Format    uint32        `json:"format,omitempty"` // the newest that the member supports; 0 from an older leader

	raw []byte // as it was read
}

// records reads this member's copy of the ledger.
func (s *Service) records() []record { return readRecords(s.Machine) }

func readRecords(machine *state.Machine) (all []record) {
	items, _ := machine.LedgerList(time.Time{}, bucket, nil) // a failed read stops the member
	for _, item := range items {
		if e := (record{raw: item.Value}); json.Unmarshal(item.Value, &e) == nil {
			all = append(all, e)
		}
	}
	return all
}

func (s *Service) recordOf(member uint64) record {
	for _, e := range s.records() {
		if e.Member == member {
			return e
		}
	}
	return record{}
}

func (s *Service) store(ctx context.Context, e record) error {
	op := pki.Op{Bucket: bucket, Key: []byte(hexid.Padded(e.Member)), Value: encode(e), Expires: e.Time.Add(tokenTTL + day), If: pki.Equals, Old: e.raw}
	if e.raw == nil {
		op.If = pki.Absent
	}
	done, err := s.Ledger.Commit(ctx, []pki.Op{op})
	if err == nil && !done {
		return errors.New("the record of a repair has changed meanwhile: try again")
	}
	return err
}

func (s *Service) isRecent(e record) bool {
	return s.Machine.Removed(e.Member) && s.Machine.Uptime()-e.Uptime < day
}

// isUnfinished reports whether the cluster lacks the member that the repair has removed.
// Another machine may have taken its name, or the same one may have joined with another token.
func (s *Service) isUnfinished(e record) bool {
	replaces := func(id uint64) bool {
		return (id == e.Successor || s.MemberName(id) == e.Name) && s.Members.HasRole(id)
	}
	return s.Machine.Removed(e.Member) && !e.Closed && !s.Machine.Removed(e.Successor) && !slices.ContainsFunc(s.MemberIDs(), replaces)
}

// Absent returns the ID, name and format of the members that were removed for a repair, and
// whose successors have no record yet.
func Absent(machine *state.Machine) (absent []state.Member) {
	members := machine.Members()
	for _, e := range readRecords(machine) {
		replaces := func(m state.Member) bool { return !m.Unstarted && (m.ID == e.Successor || m.Name == e.Name) }
		expected := machine.Removed(e.Member) && !e.Closed && !machine.Removed(e.Successor)
		if expected && !slices.ContainsFunc(members, replaces) {
			absent = append(absent, state.Member{ID: e.Member, Name: e.Name, Format: e.Format})
		}
	}
	return absent
}

// Retire cancels the repair of a member that an administrator removes, so that its machine
// does not come back. It reports whether there was one. The caller has awaited a read index.
func (s *Service) Retire(ctx context.Context, member uint64) (bool, error) {
	e := s.recordOf(member)
	if e.Token == "" || e.Closed || s.Machine.Removed(member) && !s.isUnfinished(e) {
		return false, nil
	}
	if _, err := s.Authority.RevokeToken(ctx, e.Token); err != nil && !errors.Is(err, pki.ErrTokenUnknown) {
		return false, err
	}
	e.Closed = true
	return true, s.store(ctx, e)
}
