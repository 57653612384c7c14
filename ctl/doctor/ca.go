// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"slices"
	"time"

	"github.com/cleatd/cleat/admin"
)

const (
	// minCAWarning leaves a month to get an intermediate signed before certificates of the
	// default 90 days are shortened.
	minCAWarning = 120 * 24 * time.Hour
	caAlert      = 60 * 24 * time.Hour      // of CleatCertificateExpires, which refers to the status
	maxCAWarning = 2 * 365 * 24 * time.Hour // cleat's own CA is backdated by years
)

// caWarning returns how long before its expiry a CA certificate is reported: a fifth of its
// lifetime within the bounds. For a short lifetime, it is a third, but not less than the alert's.
func caWarning(c *admin.Certificate) time.Duration {
	return max(min(max(lifetime(c)/5, minCAWarning), maxCAWarning, lifetime(c)/3), caAlert)
}

// caCertificates checks the CA's certificates, which are the same on all members and are
// not renewed automatically. One replacement fixes all of them, so it reports only the first
// to expire.
func (f *Findings) caCertificates(s *admin.StatusResponse, now time.Time) {
	issuing, other := splitCA(s)
	for _, c := range issuing {
		replace := replaceCA(s, c)
		if s.GetRotation() == "issuing" { // this is the new CA already
			replace = "complete the CA rotation, then " + replace
		} else if len(other) > 0 {
			replace = "complete the CA rotation: cleatctl ca status shows what it waits for"
		}
		checkClock := "check this machine's clock; if it is right, " + replace + "; then issue new certificates"
		switch begin, end := c.GetNotBefore().AsTime(), c.GetNotAfter().AsTime(); {
		case now.Before(begin):
			f.add(Fault, "certificate", checkClock, "the CA's %s certificate is valid only from %s, so TLS connections fail", c.GetKind(), begin.Format(time.RFC3339))
		case now.After(end):
			if c.GetKind() == "intermediate" && s.GetRaft().GetLeader() == 0 { // members verify nothing above it
				checkClock += "; that needs a leader, so first stop the other members and run cleatctl recover --force-new-cluster on the one with the newest log"
			}
			f.add(Fault, "certificate", checkClock, "the CA's %s certificate expired on %s, so TLS connections fail", c.GetKind(), end.Format(time.RFC3339))
		case end.Sub(now) < caWarning(c):
			f.add(Warning, "certificate", "before then, "+replace,
				"the CA's %s certificate expires on %s, and all certificates with it", c.GetKind(), end.Format(time.RFC3339))
		default:
			continue
		}
		return
	}
	for _, c := range other {
		if end := c.GetNotAfter().AsTime(); end.Sub(now) < caWarning(c) {
			f.add(Warning, "certificate", "give new certificates and a new ca.crt to the clients that cleatctl ca status lists",
				"the %s certificate of the rotation's other CA is valid only until %s, and so are the certificates below it", c.GetKind(), end.Format(time.RFC3339))
			return
		}
	}
}

// splitCA returns the certificates of the CA that issues, and those of the other CA of a
// rotation. Both are in the order in which they expire.
func splitCA(s *admin.StatusResponse) (issuing, other []*admin.Certificate) {
	for _, c := range s.GetCertificates() {
		switch kind := c.GetKind(); {
		case kind == "member":
		case kind != "chain" && slices.ContainsFunc(issuing, func(first *admin.Certificate) bool { return first.GetKind() == kind }):
			other = append(other, c)
		default:
			issuing = append(issuing, c)
		}
	}
	byExpiry := func(x, y *admin.Certificate) int { return x.GetNotAfter().AsTime().Compare(y.GetNotAfter().AsTime()) }
	slices.SortStableFunc(issuing, byExpiry)
	slices.SortStableFunc(other, byExpiry)
	return issuing, other
}

// replaceCA returns the steps that replace a certificate of the CA. An intermediate below
// cleat's own root expires with that root.
func replaceCA(s *admin.StatusResponse, c *admin.Certificate) string {
	if !c.GetImported() && s.GetClientTls() == nil { // an older member reports neither
		return "run cleatctl ca import --csr if the CA was imported, or else cleatctl ca rotate --root"
	}
	if !c.GetImported() {
		return "run cleatctl ca rotate --root"
	}
	signer := "your CA"
	if c.GetKind() != "intermediate" {
		signer = "a CA whose whole chain is valid for longer"
	}
	return "run cleatctl ca import --csr, have " + signer + " sign the request, and run cleatctl ca import --cert FILE"
}

// expiresWithCA reports whether a member's certificate lasts as long as its intermediate. No
// renewal can extend it then, and caCertificates reports the cause.
func expiresWithCA(own *admin.StatusResponse, member *admin.Certificate) bool {
	issuing, _ := splitCA(own)
	return slices.ContainsFunc(issuing, func(c *admin.Certificate) bool {
		return c.GetKind() == "intermediate" && c.GetNotAfter().AsTime().Equal(member.GetNotAfter().AsTime())
	})
}
