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
		for _, name := range s.sans {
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
func (m MemberNames) CheckCertificate(leaf *x509.Certificate) error {
	hosts := append(slices.Clone(leaf.DNSNames), leaf.Subject.CommonName)
	for _, ip := range leaf.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return m.Check(hosts...)
}

func canonicalHost(host string) string {
	if address, err := netip.ParseAddr(host); err == nil {
		return address.Unmap().WithZone("").String()
	}
	return strings.ToLower(strings.TrimSuffix(host, "."))
}

// memberNamesInterval throttles GuardMemberNames, which reads all certificates.
const memberNamesInterval = 10 * time.Second

// GuardMemberNames revokes ACME certificates whose name a member has taken since they
// were issued. The leader runs it until ctx ends.
func (a *Authority) GuardMemberNames(ctx context.Context) error {
	if a.config.Replica == nil {
		return nil
	}
	for {
		changed := a.config.Replica.Changed(certificatesBucket)
		err := a.revokeMemberNames(ctx)
		if err != nil && ctx.Err() == nil {
			a.log.Warn("ACME certificates not checked for names of members; retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(memberNamesInterval):
		}
		if err != nil {
			continue
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

func (a *Authority) revokeMemberNames(ctx context.Context) error {
	now := time.Now()
	found, err := a.ListIssued(ctx, func(i IssuedCertificate) bool {
		return i.Revoked == nil && now.Before(i.NotAfter) && IssuedByACME(i.Certificate)
	})
	if err != nil || len(found) == 0 {
		return err
	}
	names, err := a.MemberNames(ctx)
	if err != nil {
		return err
	}
	for _, c := range found {
		if names.CheckCertificate(c.Certificate) == nil {
			continue
		}
		if _, err := a.Revoke(ctx, RevokeRequest{Which: c.SerialNumber.String(), Reason: "affiliation-changed"}); err != nil {
			return err
		}
		a.log.Warn("revoked an ACME certificate with a member's name; clients that ignore revocation lists accept it as that member until it expires or the CA's root is rotated",
			"name", c.Name(), "serial", c.SerialNumber, "not_after", c.NotAfter)
	}
	return nil
}
