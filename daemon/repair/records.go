// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
)

// bucket is the ledger's bucket of records. The key is the ID of the corrupt member.
const bucket = "members/repairs"

const day = 24 * time.Hour

// record is one repair in the ledger, as JSON. The leader stores it with the invitation, but the
// repair has begun only once the member is removed.
type record struct {
	Member    uint64        `json:"member"`           // the ID of the corrupt member
	Successor uint64        `json:"successor"`        // the member ID that the token reserves
	Token     string        `json:"token"`            // the ID of the successor's join token
	Name      string        `json:"name"`             // of the corrupt member
	Cause     string        `json:"cause"`            // describes the corruption
	Time      time.Time     `json:"time"`             // when the token was created
	Uptime    time.Duration `json:"uptime"`           // of the cluster; the record ages by it, not by clocks
	Proven    bool          `json:"proven,omitempty"` // conditions 1 to 3 in deletion.go held
	Closed    bool          `json:"closed,omitempty"` // an administrator has canceled the repair; see Retire
	Format    uint32        `json:"format,omitempty"` // the newest that the member supports; 0 if unknown

	raw []byte // the value as it was read; nil if the ledger has no such record
}

// records reads this member's copy of the ledger.
func (s *Service) records() []record { return readRecords(s.Machine) }

// readRecords skips a record that it cannot decode. Nothing is deleted without a record.
func readRecords(machine *state.Machine) (all []record) {
	items, _ := machine.LedgerList(time.Time{}, bucket, nil) // a failed read stops the member
	for _, item := range items {
		rec := record{raw: item.Value}
		if err := json.Unmarshal(item.Value, &rec); err != nil {
			continue
		}
		all = append(all, rec)
	}
	return all
}

// recordOf returns the record of a corrupt member, or the zero value if there is none.
func (s *Service) recordOf(member uint64) record {
	for _, rec := range s.records() {
		if rec.Member == member {
			return rec
		}
	}
	return record{}
}

// store commits a record, unless the ledger's has changed since it was read. So a leader cannot
// overwrite an administrator's Retire that it has not seen. The record outlasts its token by a day.
func (s *Service) store(ctx context.Context, rec record) error {
	op := pki.Op{
		Bucket:  bucket,
		Key:     []byte(hexid.Padded(rec.Member)),
		Value:   encode(rec),
		Expires: rec.Time.Add(tokenTTL + day),
		If:      pki.Equals,
		Old:     rec.raw,
	}
	if rec.raw == nil {
		op.If = pki.Absent
	}
	done, err := s.Ledger.Commit(ctx, []pki.Op{op})
	if err != nil {
		return err
	}
	if !done {
		return errors.New("the record of a repair has changed meanwhile: try again")
	}
	return nil
}

// isRecent reports whether the repair began within the last day of the cluster's uptime.
func (s *Service) isRecent(rec record) bool {
	return s.Machine.Removed(rec.Member) && s.Machine.Uptime()-rec.Uptime < day
}

// expectsSuccessor reports whether the repair has begun, and no administrator has canceled it or
// removed its successor since.
func (rec record) expectsSuccessor(machine *state.Machine) bool {
	return machine.Removed(rec.Member) && !rec.Closed && !machine.Removed(rec.Successor)
}

// isReplacedBy reports whether a member takes the corrupt one's place. Any member with its name
// does: that may be another machine, or the same one after a join with another token.
func (rec record) isReplacedBy(id uint64, name string) bool {
	return id == rec.Successor || name == rec.Name
}

// isUnfinished reports whether the cluster is still a member short because of the repair. It is so
// until a replacement has caught up and has its final role.
func (s *Service) isUnfinished(rec record) bool {
	if !rec.expectsSuccessor(s.Machine) {
		return false
	}
	for _, id := range s.MemberIDs() {
		if rec.isReplacedBy(id, s.MemberName(id)) && s.Members.HasRole(id) {
			return false
		}
	}
	return true
}

// Absent returns the ID, name and format of the members that were removed for a repair, and whose
// replacements are not in the member registry yet. The cluster must not raise its data format
// above theirs, or their machines could not join again.
func Absent(machine *state.Machine) (absent []state.Member) {
	members := machine.Members()
	for _, rec := range readRecords(machine) {
		replaced := slices.ContainsFunc(members, func(m state.Member) bool {
			return !m.Unstarted && rec.isReplacedBy(m.ID, m.Name)
		})
		if rec.expectsSuccessor(machine) && !replaced {
			absent = append(absent, state.Member{ID: rec.Member, Name: rec.Name, Format: rec.Format})
		}
	}
	return absent
}

// Retire cancels the repair of a member that an administrator removes, so that its machine does not
// come back. It reports whether there was one. The caller has awaited a read index.
func (s *Service) Retire(ctx context.Context, member uint64) (bool, error) {
	rec := s.recordOf(member)
	if rec.Token == "" || rec.Closed {
		return false, nil
	}
	finished := s.Machine.Removed(member) && !s.isUnfinished(rec)
	if finished {
		return false, nil
	}
	_, err := s.Authority.RevokeToken(ctx, rec.Token)
	if err != nil && !errors.Is(err, pki.ErrTokenUnknown) {
		return false, err
	}
	rec.Closed = true
	return true, s.store(ctx, rec)
}
