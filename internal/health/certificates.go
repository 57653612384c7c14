// SPDX-License-Identifier: Apache-2.0

package health

import (
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/certificate"
)

const (
	// minCAWarning leaves a month to get an intermediate signed before certificates of the
	// default 90 days are shortened.
	minCAWarning = 120 * 24 * time.Hour
	caAlert      = 60 * 24 * time.Hour      // when CleatCertificateExpires fires; its runbook refers to the finding
	maxCAWarning = 2 * 365 * 24 * time.Hour // cleat's own CA is backdated by years
)

// certificate judges a member's certificate, which the member renews before a fifth of its
// lifetime is left.
func (j *judge) certificate(name string, own *admin.StatusResponse) {
	for _, c := range own.GetCertificates() {
		if c.GetKind() != "member" || expiresWithCA(own, c) {
			continue
		}
		start, expiry := c.GetNotBefore().AsTime(), c.GetNotAfter().AsTime()
		switch left := expiry.Sub(j.now); {
		case j.now.Before(start):
			j.add(certificateNotYetValid, name, start)
		case left <= 0:
			j.add(certificateExpired, name, expiry)
		case left < (lifetime(c)-certificate.Backdate)/5:
			j.add(certificateNotRenewed, name, expiry)
		}
	}
}

func (j *judge) clusterKey(name string, key *admin.ClusterKey) {
	if why := key.GetLocked(); why != "" {
		j.add(caLocked, name, strings.TrimPrefix(why, "pki: "))
	}
	if key.GetStale() {
		j.add(keyStale, name)
	}
	if key.GetPlain() {
		j.add(keyUnsealed, name)
	}
}

func (j *judge) ca() {
	j.caCertificates()
	if step := j.status.GetRotation(); step != "" {
		j.add(caRotates, step)
	}
}

// caCertificates judges the CA's certificates, which are the same on all members and are
// not renewed automatically. One replacement fixes all of them, so it reports only the first
// to expire.
func (j *judge) caCertificates() {
	issuing, other := splitCA(j.status)
	for _, c := range issuing {
		replace := howToReplace(c)
		if j.status.GetRotation() == "issuing" { // this is the new CA already
			replace = "complete the CA rotation, then " + replace
		} else if len(other) > 0 {
			replace = "complete the CA rotation: cleatctl ca status shows what it waits for"
		}
		switch start, expiry := c.GetNotBefore().AsTime(), c.GetNotAfter().AsTime(); {
		case j.now.Before(start):
			j.add(caNotYetValid, c.GetKind(), start, replace)
		case j.now.After(expiry):
			recoverFirst := ""
			if c.GetKind() == "intermediate" && !j.hasLeader() { // members verify no certificate above it
				recoverFirst = "; that needs a leader, so first stop the other members " +
					"and run cleatctl recover --force-new-cluster on the one with the newest log"
			}
			j.add(caExpired, c.GetKind(), expiry, replace, recoverFirst)
		case expiry.Sub(j.now) < caWarning(c):
			j.add(caExpires, c.GetKind(), expiry, replace)
		default:
			continue
		}
		return
	}
	for _, c := range other {
		if expiry := c.GetNotAfter().AsTime(); expiry.Sub(j.now) < caWarning(c) {
			j.add(otherCAExpires, c.GetKind(), expiry)
			return
		}
	}
}

// caWarning returns how long before its expiry a CA certificate is reported: a fifth of its
// lifetime within the bounds. For a short lifetime, it is a third, but not less than caAlert.
func caWarning(c *admin.Certificate) time.Duration {
	return max(min(max(lifetime(c)/5, minCAWarning), maxCAWarning, lifetime(c)/3), caAlert)
}

// splitCA returns the certificates of the CA that issues, and those of the other CA of a
// rotation. Both are in the order in which they expire.
func splitCA(s *admin.StatusResponse) (issuing, other []*admin.Certificate) {
	for _, c := range s.GetCertificates() {
		hasSameKind := func(earlier *admin.Certificate) bool { return earlier.GetKind() == c.GetKind() }
		switch {
		case c.GetKind() == "member":
		case c.GetKind() != "chain" && slices.ContainsFunc(issuing, hasSameKind):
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

// howToReplace returns the steps that replace a certificate of the CA. An intermediate below
// cleat's own root expires with that root.
func howToReplace(c *admin.Certificate) string {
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

func lifetime(c *admin.Certificate) time.Duration {
	return c.GetNotAfter().AsTime().Sub(c.GetNotBefore().AsTime())
}
