// SPDX-License-Identifier: Apache-2.0

package handover

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cleatd/cleat/pki"
)

// emptyRevision is the revision of a store to which no key was ever written.
const emptyRevision = 1

// IsUnused reports whether this member is alone and has never stored anything, as after the start
// that follows the installation of a package.
//
// True permits the deletion of its data, so it is false for a member that cannot tell. That is one
// whose state may lag behind its log: it is being salvaged, or a linearizable read fails.
func (m Member) IsUnused(ctx context.Context) bool {
	if m.HasPeers(m.Node) || m.State.Salvages() {
		return false
	}
	if err := m.Node.AwaitReadIndex(ctx); err != nil {
		return false
	}
	return m.stateIsEmpty() && m.describeData(ctx) == "" && m.caIsUnused(ctx)
}

// stateIsEmpty reports whether no key was ever written, and there is no lease, user, role, other
// member or followed cluster. It reads only memory, so it also works after the member has stopped.
func (m Member) stateIsEmpty() bool {
	knowsOtherMembers := len(m.Machine.Members()) > 1
	followsCluster := m.Machine.Source() != 0
	if knowsOtherMembers || followsCluster {
		return false
	}
	rules := m.Machine.Rules()
	hasUsersOrRoles := len(rules.Users()) > 0 || len(rules.Roles()) > 0
	return m.Store.Revision() == emptyRevision && m.Machine.Leases().Len() == 0 && !hasUsersOrRoles
}

// caIsUnused reports whether the CA is as it was created, and has issued certificates only to this
// member. Others would depend on a key that is deleted with the data.
func (m Member) caIsUnused(ctx context.Context) bool {
	isForOthers := func(c pki.IssuedCertificate) bool { return c.Member != m.Dir.MemberID() }
	others, err := m.Authority.ListIssued(ctx, isForOthers)
	if err != nil || len(others) > 0 {
		return false
	}
	ca, err := m.Authority.CAStatus(ctx, nil)
	return err == nil && ca.Version == 0
}

// describeData lists what a newly created member does not have and clients would miss. It returns
// "" if there is nothing.
func (m Member) describeData(ctx context.Context) string {
	var found []string
	if revision := m.Store.Revision(); revision > emptyRevision {
		found = append(found, fmt.Sprintf("keys up to revision %d", revision))
	}
	if n := m.Machine.Leases().Len(); n > 0 {
		found = append(found, fmt.Sprintf("%d leases", n))
	}
	if n := m.countValidTokens(ctx); n > 0 {
		found = append(found, fmt.Sprintf("%d unused tokens", n))
	}
	return strings.Join(found, ", ")
}

// countValidTokens returns zero if the ledger cannot be read.
func (m Member) countValidTokens(ctx context.Context) (n int) {
	tokens, err := m.Authority.Tokens(ctx)
	if err != nil {
		return 0
	}
	for _, t := range tokens {
		isValid := t.Left > 0 && t.Revoked.IsZero() && time.Now().Before(t.Expires)
		if isValid {
			n++
		}
	}
	return n
}
