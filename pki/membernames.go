// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/x509"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/revocation"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// etcd's clients verify only the CA and the name of a server, so a certificate with a
// member's name passes as that member. Administrators may issue one; ACME must not.

// MemberNames are the host names and addresses in the certificates of the members.
type MemberNames map[string]bool

// MemberNames returns the current ones. The error is the ledger's.
func (a *Authority) MemberNames(ctx context.Context) (MemberNames, error) {
	subjects, err := a.memberSubjects(ctx)
	names := MemberNames{}
	for _, s := range subjects {
		for _, name := range s.SANs {
			names[canonicalHost(name)] = true
		}
	}
	return names, err
}

// Check returns ErrName if one of the hosts is a member's.
func (m MemberNames) Check(hosts ...string) error {
	for _, host := range hosts {
		if m[canonicalHost(host)] {
			return fmt.Errorf("%w: %q is a name or address of a member, so its certificate would pass as that member: use another name for the service", ErrName, host)
		}
	}
	return nil
}

// CheckCertificate is Check for the hosts of a certificate.
func (m MemberNames) CheckCertificate(leaf *x509.Certificate) error { return m.Check(hostsOf(leaf)...) }

func hostsOf(leaf *x509.Certificate) []string {
	return profile.Hosts(append(slices.Clone(leaf.DNSNames), leaf.Subject.CommonName), leaf.IPAddresses)
}

func canonicalHost(host string) string {
	if address, err := netip.ParseAddr(host); err == nil {
		return address.Unmap().WithZone("").String()
	}
	return strings.ToLower(strings.TrimSuffix(host, "."))
}

// memberCertificates returns the unexpired certificates of the other members. It reads
// all certificates only while a member is missing from the index.
func (a *Authority) memberCertificates(ctx context.Context) ([]IssuedCertificate, error) {
	now := time.Now()
	current := func(i IssuedCertificate) bool { // a restored ledger has the members of the old cluster
		return i.Member != a.config.MemberID && now.Before(i.NotAfter) && a.trust.checkMember(i.Certificate) == nil
	}
	items, err := a.config.Ledger.List(ctx, stepdb.MemberCertificatesBucket, nil)
	if err != nil {
		return nil, fmt.Errorf("list the members' certificates: %w", err)
	}
	var found []IssuedCertificate
	indexed := map[uint64]bool{a.config.MemberID: true}
	for _, item := range items {
		i, err := revocation.Decode(item)
		if err != nil {
			return nil, err
		}
		if current(i) {
			found, indexed[i.Member] = append(found, i), true
		}
	}
	if slices.ContainsFunc(a.config.Members(), func(id uint64) bool { return !indexed[id] }) {
		return a.ListIssued(ctx, current)
	}
	return found, nil
}

// GuardMemberNames warns about ACME certificates that have a member's name, at first and
// whenever a member gets a certificate. It does not revoke them: a service may depend on
// one, and clients do not read revocation lists. The leader runs it until ctx is done.
func (a *Authority) GuardMemberNames(ctx context.Context) error {
	if a.config.Replica == nil {
		return nil
	}
	for {
		changed := a.config.Replica.Changed(stepdb.MemberCertificatesBucket)
		var retry <-chan time.Time
		if err := a.warnOfMemberNames(ctx); err != nil && ctx.Err() == nil {
			a.log.Warn("ACME certificates not checked for names of members; retrying", "err", err)
			retry = time.After(maxRetry)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-retry:
		}
	}
}

func (a *Authority) warnOfMemberNames(ctx context.Context) error {
	names, err := a.MemberNames(ctx)
	if err != nil {
		return err
	}
	now := time.Now()
	found, err := a.ListIssued(ctx, func(i IssuedCertificate) bool {
		return i.Revoked == nil && now.Before(i.NotAfter) && IssuedByACME(i.Certificate)
	})
	for _, c := range found {
		if taken := slices.DeleteFunc(hostsOf(c.Certificate), func(host string) bool { return names.Check(host) == nil }); len(taken) > 0 {
			a.log.Warn("an ACME certificate has a member's name and will not be renewed; order one without that name before it expires. "+
				"etcd clients accept it as the member: if you do not trust its holder, run cleatctl ca rotate",
				"name", taken[0], "serial", c.SerialNumber, "not_after", c.NotAfter)
		}
	}
	return err
}
